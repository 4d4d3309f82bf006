"""Images that were padded to a square lose their bars. Plain backgrounds and skies stay."""

import io
import json

import numpy as np
import pyarrow as pa
import pytest
from curate.t2i.chain import run_stages
from curate.t2i.clean import texture
from PIL import Image, ImageDraw, ImageOps
from support import iter_documents

from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.runtime.earlier import Earlier, key_of
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.originals import plan_units
from nextscale.jobs.curate.pictures.decisions import decide
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA, score_row
from nextscale.jobs.curate.pictures.settings import Duplicates, Filters
from nextscale.jobs.curate.scores.inputs import read_items
from nextscale.jobs.curate.scores.settings import PerRecordSettings
from nextscale.jobs.curate.t2i.settings import T2ICuration
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.settings import FolderSource
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.jobs.tokenize.tokenizer.dataset import find_pictures


def photo(width, height, seed=0):
    return texture(np.random.default_rng(seed), width, height).point(lambda value: 20 + value * 3 // 4)


def padded(image, colour="white"):
    """Centre an image in a square as img2dataset does: an odd line goes to the second bar."""
    side = max(image.size)
    square = Image.new("RGB", (side, side), colour)
    square.paste(image, ((side - image.width) // 2, (side - image.height) // 2))
    return square


def saved(image, kind="JPEG", quality=95):
    image.save(file := io.BytesIO(), kind, quality=quality, compress_level=0)
    return file.getvalue()


def scored(data, original=None, earlier=None):
    metadata = original and json.dumps({"original_width": original[0], "original_height": original[1]})
    return score_row(Record("a", data, metadata=metadata), "0", 10**9, 10**9, earlier)


def reason(row):
    return decide(pa.Table.from_pylist([row], SCORES_SCHEMA), Filters(), Duplicates(), None)["reason"][
        0
    ].as_py()


def product():
    ImageDraw.Draw(mask := Image.new("L", (256, 170))).ellipse((0, 0, 255, 169), fill=255)
    return Image.composite(photo(256, 170), Image.new("RGB", mask.size, "white"), mask)


@pytest.mark.parametrize("original", [None, (1500, 1000)])
@pytest.mark.parametrize(
    ("size", "colour", "kind", "quality", "box"),
    [
        ((256, 171), "white", "JPEG", 95, (0, 43, 256, 212)),
        ((256, 171), "white", "JPEG", 50, (0, 43, 256, 212)),
        ((256, 171), "white", "WEBP", 90, (0, 43, 256, 212)),
        ((256, 171), "white", "PNG", 0, (0, 42, 256, 213)),
        ((192, 256), "black", "JPEG", 95, (33, 0, 223, 256)),
        ((768, 512), "white", "JPEG", 95, (0, 129, 768, 639)),
    ],
)
def test_a_padded_photo_is_kept_without_its_bars(size, colour, kind, quality, box, original):
    row = scored(saved(padded(photo(*size), colour), kind, quality), original)
    assert row["unpadded_box"] == box
    assert (row["width"], row["height"], reason(row)) == (box[2] - box[0], box[3] - box[1], None)


@pytest.mark.parametrize(
    ("inner", "bars", "box"),
    [
        ((202, 360), (219, 0), (220, 0, 420, 360)),
        ((640, 272), (0, 44), (0, 45, 640, 315)),
        ((360, 202), (0, 219), (0, 220, 360, 420)),
    ],
)
def test_bars_are_removed_at_any_aspect_ratio(inner, bars, box):
    assert scored(saved(ImageOps.expand(photo(*inner), bars, "black")))["unpadded_box"] == box
    sky = ImageOps.expand(photo(*inner), (2 * bars[0], 2 * bars[1], 0, 0), "black")
    assert "unpadded_box" not in scored(saved(sky))


def test_a_saturated_photo_that_tints_its_bars_is_cut():
    red = Image.merge("RGB", [photo(256, 170).convert("L"), *[Image.new("L", (256, 170))] * 2])
    assert scored(saved(padded(red.point(lambda value: 2 * value))), (512, 340))["height"] == 168


def test_the_original_size_finds_bars_that_merge_with_the_image():
    data = saved(padded(product()), "PNG")
    assert scored(data, (512, 340))["unpadded_box"] == (0, 43, 256, 213)
    assert "unpadded_box" not in scored(data)


@pytest.mark.parametrize("original", [(600, 400), (0, 5), (None, None), ("wide", []), (1e400, 1)])
def test_a_size_without_bars_cuts_nothing(original):
    assert "unpadded_box" not in scored(saved(photo(256, 256)), original)


def test_an_original_that_was_square_is_not_cut():
    row = scored(saved(padded(photo(256, 170))), (900, 900))
    assert ("unpadded_box" in row, reason(row)) == (False, "frame")


def lookalikes():
    yield "sky", ImageOps.expand(photo(256, 190), (0, 66, 0, 0), "#f8f8ff")
    yield "sky and snow", ImageOps.expand(photo(256, 150), (0, 66, 0, 40), "white")
    yield "box on white", ImageOps.expand(photo(200, 140), (28, 58), "white")
    flag = Image.new("RGB", (256, 170), "navy")
    ImageDraw.Draw(flag).ellipse((80, 40, 170, 130), fill="gold")
    yield "flag", padded(flag)
    ImageDraw.Draw(mask := Image.new("L", (256, 170))).rounded_rectangle((0, 0, 255, 169), 12, fill=255)
    yield "card", padded(Image.composite(photo(256, 170), Image.new("RGB", mask.size, "white"), mask))
    ImageDraw.Draw(meme := padded(photo(256, 170))).text((60, 8), "when it works", fill="black")
    yield "writing", meme


@pytest.mark.parametrize("name", dict(lookalikes()))
def test_what_resembles_padding_is_not_cut(name):
    assert "unpadded_box" not in scored(saved(dict(lookalikes())[name]))


def test_earlier_measures_count_only_for_the_same_original_size():
    data = saved(padded(product()))
    whole, cut = scored(data), scored(data, (512, 340))
    assert whole["sample_id"] != cut["sample_id"]
    for before in (whole, cut):
        key = key_of(before["sha256"])
        earlier = Earlier({"file": [key]}, lambda _, found={key: before}: found)
        assert (scored(data, None, earlier), scored(data, (512, 340), earlier)) == (whole, cut)


def test_documents_and_scores_never_see_the_bars(tmp_path, ray_session):
    (folder := tmp_path / "in").mkdir()
    files = {
        "a": saved(photo(200, 150, 1)),
        "b": saved(padded(photo(256, 170))),
        "c": saved(padded(product())),
    }
    for name, data in files.items():
        (folder / f"{name}.jpg").write_bytes(data)
        (folder / f"{name}.txt").write_text(f"picture {name}")
    (folder / "c.json").write_text('{"original_width": 512, "original_height": 340}')
    source = FolderSource(uri=str(folder), shard_records=1)
    folders = run_stages(source, tmp_path / "home", T2ICuration(), workers=1)
    found = {
        one.metadata["source"]: (one, *media.values()) for one, media in iter_documents(folders["captioned"])
    }
    assert found["a.jpg"][1] == files["a"]
    assert [decode(found[name][1]).size for name in ("b.jpg", "c.jpg")] == [(256, 168)] * 2
    assert np.asarray(decode(found["b.jpg"][1]))[[0, -1]].mean() < 200
    assert sorted(ref.bytes for ref in find_pictures([folders["captioned"]])) == sorted(
        len(one[1]) for one in found.values()
    )

    _, unit, _ = plan_units(read_catalogue(folders["scored"]).to_pylist(), read_shards(folders["scored"]))
    (item,) = read_items("t2i", unit.payload, PerRecordSettings.model_construct(source=source), True)
    assert (item.images["image"]().size, item.files()) == ((256, 168), [files["b"]])
