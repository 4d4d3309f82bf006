"""Images and captions that are fine although they resemble a fault; and files that may be published."""

import io

import cv2
import numpy as np
import pyarrow as pa
import pytest
from curate.t2i.clean import jpeg, texture
from PIL import Image, ImageDraw, ImageOps, PngImagePlugin

from nextscale.infra.errors import UserError
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.portable import make_portable
from nextscale.jobs.curate.pictures.decisions import decide
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA, score_row
from nextscale.jobs.curate.pictures.settings import Duplicates, Filters
from nextscale.jobs.curate.scores.blocked_hashes import BlockedHashes
from nextscale.jobs.curate.scores.language import Identifier
from nextscale.jobs.curate.scores.licence_settings import normalise_licence
from nextscale.jobs.generate.prompt_files import read_prompt_file
from nextscale.jobs.ingest.sources import Record
from nextscale.model.images.colours import ADOBE_RGB_CURVE, ADOBE_RGB_PRIMARIES, display_profile


def photo(width=240, height=180):
    return texture(np.random.default_rng(0), width, height)


def saved(image, kind="PNG", **options):
    image.save(file := io.BytesIO(), kind, **options)
    return file.getvalue()


def reasons(*images):
    rows = [score_row(Record(str(n), jpeg(one)), "0", 10**9, 10**9) for n, one in enumerate(images)]
    duplicates = Duplicates(max_distance=10, max_colour_difference=24)
    return decide(pa.Table.from_pylist(rows, SCORES_SCHEMA), Filters(), duplicates, None)[
        "reason"
    ].to_pylist()


def shirt(colour, ground="white", margin=40):
    outline = [
        (70, 0),
        (130, 0),
        (200, 50),
        (180, 85),
        (160, 75),
        (160, 200),
        (40, 200),
        (40, 75),
        (20, 85),
        (0, 50),
    ]
    ImageDraw.Draw(mask := Image.new("L", (200, 200))).polygon(outline, fill=255)
    cloth = Image.blend(Image.new("RGB", mask.size, colour), photo(200, 200).convert("L").convert("RGB"), 0.2)
    return ImageOps.expand(Image.composite(cloth, Image.new("RGB", mask.size, ground), mask), margin, ground)


@pytest.mark.parametrize("ground", ["white", "black"])
def test_a_plain_background_is_no_border_and_no_frame(ground):
    book = ImageOps.expand(photo(190, 270), (55, 15), ground)
    for product in (book, shirt("tomato", ground), shirt("tomato", ground, (60, 0))):
        assert reasons(product) == [None]
    assert reasons(ImageOps.expand(photo(), 20, ground)) == ["frame"]
    assert reasons(ImageOps.expand(photo(), (120, 90), ground)) == ["border"]


def test_colour_variants_are_no_duplicates():
    shirts = [shirt(one) for one in ("#191919", "#141e4b", "#f5c3cd", "#e1cdaf")]
    assert reasons(*shirts, shirts[1].reduce(2)) == [None] * 4 + ["near_duplicate"]


@pytest.mark.parametrize("bits", [8, 10, 12, 14, 16])
@pytest.mark.parametrize(("mode", "suffix"), [("L", ".png"), ("RGB", ".png"), ("RGB", ".tiff")])
def test_samples_of_fewer_bits_in_sixteen_fill_the_range(bits, mode, suffix):
    pixels = np.asarray(photo().convert(mode))
    deep = (pixels / 255 * (2**bits - 1)).round().astype(np.uint16)
    data = cv2.imencode(suffix, deep[..., ::-1] if mode == "RGB" else deep)[1].tobytes()
    assert np.abs(np.asarray(decode(data).convert(mode), int) - pixels).max() <= 1


def test_a_dark_image_stays_dark_and_a_white_logo_shows():
    dark = np.asarray(photo().convert("L")) // 8
    assert np.array_equal(np.asarray(decode(saved(Image.fromarray(dark * np.uint16(257)))))[..., 0], dark)
    for ink, ground in (("white", (0, 0, 0)), ("red", (255, 255, 255))):
        ImageDraw.Draw(logo := Image.new("RGBA", (64, 64))).ellipse((8, 8, 56, 56), fill=ink)
        assert decode(saved(logo)).getpixel((0, 0)) == ground


@pytest.mark.integration
def test_a_name_does_not_make_a_caption_foreign():
    texts = ["Rio de Janeiro at night", "Rio de Janeiro à noite, vista do alto da montanha"]
    assert [score >= 0.01 for score, _ in Identifier(["en"])(texts)] == [True, False]


@pytest.mark.parametrize(
    ("text", "name"),
    [
        ("Attribution 4.0 International (CC BY 4.0)", "cc-by-4.0"),
        ("CC0 1.0 Universal (CC0 1.0) Public Domain Dedication", "cc0-1.0"),
        ("Creative Commons Zero v1.0 Universal", "cc0-1.0"),
        ("CC BY-SA 4.0 Deed", "cc-by-sa-4.0"),
        ("CC BY 3.0 IGO", "cc-by-3.0-igo"),
        ("CC BY 4.0 (https://creativecommons.org/licenses/by/4.0/)", "cc-by-4.0"),
        ("Apache License, Version 2.0", "apache-2.0"),
        ("https://opensource.org/licenses/MIT", "mit"),
        ("Editorial only (CC BY 4.0)", "editorial-only-cc-by-4.0"),
        ("CC BY 4.0, CC BY-NC 4.0", "cc-by-4.0-cc-by-nc-4.0"),
        ("1.0", "1.0"),
    ],
)
def test_licences_as_their_issuers_write_them(text, name):
    assert normalise_licence(text) == normalise_licence(name) == name


@pytest.mark.parametrize("encoding", ["utf-16", "utf-16-le", "utf-32"])
def test_a_block_list_in_a_wide_encoding(tmp_path, encoding):
    (tmp_path / "list.txt").write_text("c4ca4238a0b923820dcc509a6f75849b\r\n", encoding)
    assert BlockedHashes(str(tmp_path / "list.txt"), 4)([[b"1"], [b"2"]]) == [True, False]


@pytest.mark.parametrize("text", ["id\n1\n2\n3\n", "id,seed\n1,2\n", "1,a cat\n2,a dog\n"])
def test_a_table_without_prompts_is_refused(tmp_path, text):
    (tmp_path / "prompts.csv").write_text(text)
    with pytest.raises(UserError, match="no column 'prompt'"):
        read_prompt_file(tmp_path / "prompts.csv")


@pytest.mark.parametrize("kind", ["JPEG", "PNG", "WEBP", "TIFF", "GIF", "AVIF", "MPO"])
@pytest.mark.parametrize("is_plain", [True, False])
def test_a_private_file_shows_the_same_and_tells_nothing(kind, is_plain):
    secret, exif, text = "owner@example.org", Image.Exif(), PngImagePlugin.PngInfo()
    exif[315], exif[274] = secret, 1 if is_plain else 6
    exif.get_ifd(0x8825).update({1: "N", 2: (1.0, 2.0, 3.0)})
    text.add_text("Author", secret)
    profile = None if is_plain else display_profile(ADOBE_RGB_PRIMARIES, ADOBE_RGB_CURVE)
    more = {"save_all": True, "append_images": [photo(8, 8)]} if kind == "MPO" else {}
    told = {"exif": exif.tobytes(), "xmp": secret.encode(), "comment": secret, "pnginfo": text}
    data = saved(
        photo().crop((0, 0, 64, 48)), kind, **told, **more, **({"icc_profile": profile} if profile else {})
    )
    data += secret.encode() * (kind != "AVIF")
    suffix, bare = make_portable(data, keep_credits=False)
    assert secret.encode() in data
    assert secret.encode() not in bare
    layout = {256, 257, 258, 259, 262, 273, 277, 278, 279, 284, 34675} if suffix == "tif" else set()
    assert set(Image.open(io.BytesIO(bare)).getexif()) <= {274, *layout}
    error = np.abs(np.asarray(decode(bare), int) - np.asarray(decode(data))).mean()
    assert error < 2 if kind == "AVIF" else error == 0
