"""Every picture is a small file that depends on its data and on nothing else."""

from __future__ import annotations

import io
import math
import os
import random
import subprocess
import sys
from collections.abc import Callable
from functools import cache
from inspect import unwrap
from pathlib import Path

import numpy as np
import pytest
from fontTools.fontBuilder import FontBuilder
from fontTools.pens.ttGlyphPen import TTGlyphPen
from fontTools.ttLib.tables._g_l_y_f import Glyph
from PIL import Image

from nextscale.jobs.common.charts.bars import FunnelStage, bar_chart, funnel, histogram, loss_curves
from nextscale.jobs.common.charts.sheets import (
    SampleRow,
    contact_sheet,
    reconstruction_grid,
    reconstruction_sheet,
    sample_grid,
    sample_sheet,
    text_sheet,
)
from nextscale.jobs.common.charts.style import GREEN, MAX_BYTES, RED, encode_picture
from nextscale.jobs.pack.show import pack_fill, packer_bars
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.world import sample_scene

Images = list[Image.Image]

# Drawn anew each time: other tests remember their charts.
bar_chart, funnel, histogram, loss_curves, pack_fill, packer_bars = map(
    unwrap, (bar_chart, funnel, histogram, loss_curves, pack_fill, packer_bars)
)


def _images(count: int, seed: int = 0) -> Images:
    return [draw(sample_scene(seed, index), 64) for index in range(count)]


def _rows(seed: int, passed: bool | None = True) -> list[SampleRow]:
    return [SampleRow(f"a photo of prompt {n}", _images(4, seed), [passed] * 4) for n in range(3)]


PICTURES: dict[str, Callable[[int], bytes]] = {
    "contact_sheet": lambda n: contact_sheet(
        _images(7, n), [f"caption {i}" for i in range(7)], title="sheet"
    ),
    "reconstruction_grid": lambda n: reconstruction_grid(_images(5), {"all scales": _images(5, n)}),
    "sample_grid": lambda n: sample_grid(_rows(n)),
    "bar_chart": lambda n: bar_chart({"stars": 3, "circles": n}, "Topics", "pictures", {"stars": 2}),
    "funnel": lambda n: funnel([FunnelStage("filtered", 90, {"blurred": n}), FunnelStage("topics", 90)]),
    "histogram": lambda n: histogram(np.array([1, 2, 2, 5 + n]), "Sides", "pixels"),
    "pack_fill": lambda n: pack_fill([900, 1000 - 100 * n], [1e9, 1.1e9], 1024, 1.2e9),
    "packer_bars": lambda n: packer_bars(
        {"balanced": {"throughput": 1.1, "balance": 0.99, "token_fill": 0.5 + 0.1 * n}}, 4
    ),
    "loss_curves": lambda n: loss_curves([1, 2, 3], {"scale 1": [3.0, 2.0, n], "text": [2.0, 1.0, math.nan]}),
}


@cache
def drawn(name: str) -> bytes:
    return PICTURES[name](1)


def _open(png: bytes) -> Image.Image:
    image = Image.open(io.BytesIO(png))
    image.load()
    return image


@pytest.mark.parametrize("name", PICTURES)
def test_pictures_are_small_pngs_of_a_readable_size(name: str) -> None:
    png = drawn(name)
    image = _open(png)
    assert image.format == "PNG"
    assert len(png) <= MAX_BYTES
    assert 200 <= image.width <= 2000
    assert 100 <= image.height <= 2000


@pytest.mark.integration
@pytest.mark.parametrize("name", PICTURES)
def test_equal_data_gives_equal_bytes_and_other_data_does_not(name: str) -> None:
    assert PICTURES[name](1) == drawn(name)
    assert PICTURES[name](2) != drawn(name)


@pytest.mark.parametrize("name", PICTURES)
def test_nothing_but_pixels_is_stored(name: str) -> None:
    assert not {"Software", "Creation Time", "date:create"} & set(_open(drawn(name)).info)


@pytest.mark.integration
def test_even_noise_stays_small() -> None:
    noise = np.random.default_rng(0).integers(0, 256, (24, 128, 128, 3), dtype=np.uint8)
    assert len(contact_sheet([Image.fromarray(pixels) for pixels in noise], ["noise"] * 24)) <= MAX_BYTES


def test_marks_say_which_samples_are_right() -> None:
    def colors(passed: bool | None) -> set[tuple[int, ...]]:
        drawn = sample_sheet(_rows(0, passed))
        return {color for _, color in drawn.getcolors(drawn.width * drawn.height)}

    green, red = (tuple(bytes.fromhex(color[1:])) for color in (GREEN, RED))
    assert green in colors(True) - colors(None)
    assert red in colors(False) - colors(None)


def test_images_stand_where_they_should() -> None:
    plain = [Image.new("RGB", (30, 60), color) for color in ("#ff0000", "#00ff00", "#0000ff")]
    sheet = _open(contact_sheet(plain, ["r", "g", "b"], columns=3, cell=100)).convert("RGB")
    found = [sheet.getpixel((14 + n * 108 + 50, 14 + 50)) for n in range(3)]
    assert found == [(255, 0, 0), (0, 255, 0), (0, 0, 255)]
    assert sheet.getpixel((14 + 10, 14 + 50)) == (255, 255, 255)  # a narrow image is not stretched


def test_rows_of_a_sheet_are_as_high_as_what_they_hold() -> None:
    wide, tall = (Image.new("RGB", size, "#ff0000") for size in ((100, 20), (20, 100)))

    def height(*images: Image.Image | None, label: str = "") -> int:
        return _open(contact_sheet(images, [label] * len(images), columns=2, cell=100)).height

    assert height(wide, tall) - height(wide, wide) == 80
    assert height(wide, None) == height(wide, wide)
    assert height(wide, wide, None, wide) - height(wide, wide) == height(tall, tall, wide) - height(tall)
    assert height(wide) < height(wide, label="one line") < height(wide, label="one line, and another one")


@pytest.mark.parametrize(
    "make",
    [
        lambda: contact_sheet([], []),
        lambda: reconstruction_grid([], {}),
        lambda: sample_grid([]),
        lambda: bar_chart({}, "Nothing"),
        lambda: funnel([]),
        lambda: pack_fill([], [], 1024, 1.0),
        lambda: packer_bars({}, 4),
        lambda: loss_curves([], {}),
    ],
)
def test_no_data_is_drawn_as_none(make: Callable[[], bytes]) -> None:
    assert _open(make()).format == "PNG"


@pytest.mark.integration
def test_long_and_foreign_labels_are_cut_to_fit() -> None:
    texts = ["word " * 200, "x" * 500, "ein Bild, 画像, صورة, 🎨", "", "new\nline"]
    short = contact_sheet(_images(5), ["three lines " * 4] * 5, columns=5)
    long = contact_sheet(_images(5), texts, columns=5)
    assert _open(long).size == _open(short).size
    bar_chart(dict.fromkeys(texts, 1.0), "Topics")
    rng = random.Random(0)
    bar_chart({str(n): rng.random() for n in range(500)}, "Very many")


@pytest.mark.integration
def test_captions_in_other_scripts_take_an_installed_font(tmp_path: Path) -> None:
    """A font with two Chinese letters, one a full and one a flat block, is all that is installed."""
    builder = FontBuilder(1000, isTTF=True)
    builder.setupGlyphOrder([".notdef", "full", "flat"])
    builder.setupCharacterMap({ord("熊"): "full", ord("鸟"): "flat"})
    builder.setupGlyf({".notdef": _block(10), "full": _block(900), "flat": _block(100)})
    builder.setupHorizontalMetrics(dict.fromkeys([".notdef", "full", "flat"], (1000, 0)))
    builder.setupHorizontalHeader(ascent=900, descent=-100)
    builder.setupNameTable({"familyName": "Blocks", "styleName": "Regular"})
    builder.setupOS2()
    builder.setupPost()
    (tmp_path / "fonts").mkdir()
    builder.save(tmp_path / "fonts" / "blocks.ttf")
    program = (
        "from nextscale.jobs.common.charts.style import font\n"
        "print(*(font(20, text).getbbox(text)[3] - font(20, text).getbbox(text)[1] for text in '熊鸟'))\n"
        "print(font(20, 'a bear').getname()[0], font(20, '熊').getname()[0])"
    )
    environment = os.environ | {"XDG_DATA_HOME": str(tmp_path), "PYTHONUTF8": "1"}
    done = subprocess.run([sys.executable, "-c", program], env=environment, capture_output=True, text=True)
    assert done.stdout.splitlines() == ["18 2", "DejaVu Sans Blocks"], done.stderr


def _block(height: int) -> Glyph:
    pen = TTGlyphPen(None)
    pen.moveTo((0, 0))
    for corner in ((0, height), (900, height), (900, 0)):
        pen.lineTo(corner)
    pen.closePath()
    return pen.glyph()


def test_a_caption_without_spaces_goes_on_in_the_next_line() -> None:
    rows = [
        np.asarray(_open(contact_sheet(_images(1), [text])).convert("L")) for text in ("x" * 15, "x" * 40)
    ]
    lines = [np.flatnonzero((row[14 + 128 + 18 :] < 128).any(axis=1)).size for row in rows]
    assert lines[0] == 0
    assert lines[1] > 5


@pytest.mark.integration
@pytest.mark.parametrize("name", ["train_$5_and_$6", "$x^$", "100 $ a year, or $"])
def test_names_are_no_mathematics(name: str) -> None:
    """A subset may be called anything; what stands between dollar signs is shown as it is."""
    bar_chart({name: 1.0}, f"Of {name}")
    funnel([FunnelStage(name, 1, {name: 2})], f"Of {name}")
    loss_curves([1, 2], {name: [2.0, 1.0]}, f"Of {name}")


def test_lengths_that_differ_are_refused() -> None:
    with pytest.raises(ValueError, match="1 labels for 2 images"):
        contact_sheet(_images(2), ["one"])
    with pytest.raises(ValueError, match="all scales"):
        reconstruction_grid(_images(2), {"all scales": _images(1)})
    with pytest.raises(ValueError, match="marks"):
        sample_grid([SampleRow("a star", _images(2), [True])])
    with pytest.raises(ValueError, match="'text'"):
        loss_curves([1, 2], {"text": [1.0]})


def test_photos_keep_their_size_and_colours() -> None:
    """As PNG, they would have to be much smaller, or in few colours."""
    rng = np.random.default_rng(0)
    coarse = [Image.fromarray(rng.integers(0, 256, (9, 9, 3), np.uint8)) for _ in range(18)]
    photos = [picture.resize((128, 128), Image.Resampling.BICUBIC) for picture in coarse]
    grainy = [
        Image.fromarray(np.clip(photo + rng.normal(0, 4, (128, 128, 3)), 0, 255).astype(np.uint8))
        for photo in photos
    ]
    sheet = _open(contact_sheet(grainy, [""] * 18))
    assert sheet.width == 2 * 14 + 6 * 136 - 8
    first = np.asarray(sheet.convert("RGB"))[14:142, 14:142]
    assert np.abs(first[2:-2, 2:-2].astype(int) - np.asarray(photos[0])[2:-2, 2:-2]).mean() < 6


def test_a_very_long_picture_is_scaled_down() -> None:
    noise = np.random.default_rng(0).integers(0, 256, (20_000, 20, 3), np.uint8)
    assert len(encode_picture(Image.fromarray(noise))) <= MAX_BYTES


@pytest.mark.integration
def test_a_sheet_too_large_keeps_the_colours_of_small_things() -> None:
    """A palette would spend itself on the noise and paint the red patch like its neighbours."""
    rng = np.random.default_rng(0)
    pixels = rng.integers(0, 256, (600, 600, 3), dtype=np.uint8)
    pixels[..., 0] = 0
    pixels[100:160, 100:160] = (220, 30, 40)
    png = encode_picture(Image.fromarray(pixels))
    decoded = Image.open(io.BytesIO(png)).convert("RGB")
    assert len(png) <= MAX_BYTES
    assert decoded.width < 600
    middle = np.asarray(decoded.resize((600, 600)))[115:145, 115:145].mean(axis=(0, 1))
    assert np.abs(middle - (220, 30, 40)).max() < 4


@pytest.mark.parametrize("size", [(88, 176), (176, 88), (40, 30), (300, 300)])
def test_pictures_on_a_sheet_keep_their_size(size: tuple[int, int]) -> None:
    """Whatever their shape; looked for in a colour that a sheet has nowhere else."""
    image = Image.new("RGB", size, "#ff00ff")
    sheets = [
        sample_sheet([SampleRow("tall", [image] * 2, [None] * 2), SampleRow("wide", [image], [None])]),
        reconstruction_sheet([image] * 2, {"decoded": [image] * 2}).crop(
            (0, 0, 10_000, 14 + max(96, *size) + 4)
        ),
        _open(sample_grid([SampleRow("a", [image], [True])])).convert("RGB"),
    ]
    for sheet, count in zip(sheets, (3, 2, 1), strict=True):
        found = (np.asarray(sheet) == (255, 0, 255)).all(axis=2).sum()
        assert abs(int(found) - count * size[0] * size[1]) <= 15 * 15 + 200  # the mark lies in a corner


@pytest.mark.integration
def test_words_on_a_sheet_of_large_pictures_stay_readable() -> None:
    noise = np.random.default_rng(0).integers(0, 256, (4, 400, 400, 3), dtype=np.uint8)
    png = sample_grid([SampleRow("a prompt", [Image.fromarray(pixels) for pixels in noise], [None] * 4)])
    words = np.asarray(_open(png).convert("L"))[:, :150]
    plain = np.asarray(sample_sheet([SampleRow("a prompt", [], [])]).convert("L"))[:, :150]
    assert np.abs(words[:60].astype(int) - plain[:60]).max() < 48


def test_a_text_sheet_shows_texts_of_several_lines_as_one_line():
    def draw(space):
        return text_sheet({f"1.{space}Why?": [(f"First.{space}Second.", f"the{space}model")]}, "Texts")

    assert draw("\n\n") == draw("\r\n") == draw(" ") != draw("")
