"""Measure how many good images the default quality filters reject, and how many planted faults they catch.

    python -m bench.curation.good_images PHOTOS CUT_OUTS FASHION_MNIST

PHOTOS is a folder of JPEGs. CUT_OUTS is a folder of PNGs that show objects on a transparent background.
FASHION_MNIST is the folder with that dataset's idx files.
"""

from __future__ import annotations

import argparse
import io
import random
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import pyarrow as pa
from PIL import Image, ImageDraw, ImageEnhance, ImageFilter, ImageFont, ImageOps

from bench.data import fashion_data
from bench.harness import write_result
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.pictures.decisions import decide
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA, score_row
from nextscale.jobs.curate.pictures.settings import Duplicates, Filters
from nextscale.jobs.ingest.sources import Record
from nextscale.model.images.decoding import decode_rgba

GARMENTS, PLANTED, SIDE = 500, 100, 224
OF_PHOTOS = Duplicates(max_distance=10, max_colour_difference=24)
"""The near-duplicate thresholds that the `folder` recipe uses."""

GROUNDS = ("white", "black")
Change = Callable[[Image.Image, random.Random], Image.Image]


def jpeg(image: Image.Image, quality: int = 90) -> bytes:
    """Encode an RGB image as JPEG, and return the bytes."""
    image.save(file := io.BytesIO(), "JPEG", quality=quality)
    return file.getvalue()


def reasons(files: Iterable[bytes]) -> list[str | None]:
    """Filter and deduplicate the images as one drop; return each one's rejection reason, or None if kept."""
    rows = [score_row(Record(f"{n:06d}", data), "0", 10**9, 10**9) for n, data in enumerate(files)]
    table = pa.Table.from_pylist(rows, schema=SCORES_SCHEMA)
    return list(decide(table, Filters(), OF_PHOTOS, None)["reason"].to_pylist())


def rejections(files: Iterable[bytes]) -> dict[str, Any]:
    """Filter the images, and return their number, the rejections by reason, and the fraction rejected.

    Images that are rejected as too small are left out of all three.
    """
    found = [reason for reason in reasons(files) if reason != "small"]
    rejected = Counter(filter(None, found))
    return {"images": len(found), "rejected": rejected, "share": round(rejected.total() / len(found), 4)}


def as_product(thing: Image.Image, ground: str, rng: random.Random) -> Image.Image:
    """Centre an RGBA cut-out on a plain square background, like a product photo.

    The cut-out is scaled to span a random 60% to 100% of the square's side.
    """
    thing = ImageOps.contain(thing, (round(SIDE * rng.uniform(0.6, 1)),) * 2, Image.Resampling.BICUBIC)
    square = Image.new("RGB", (SIDE, SIDE), ground)
    square.paste(thing, ((SIDE - thing.width) // 2, (SIDE - thing.height) // 2), thing)
    return square


def good_sets(photos: Path, cut_outs: Path, fashion: Path) -> Iterator[tuple[str, Iterable[bytes]]]:
    """Yield the name and the encoded images of each set of good images, which the filters should keep."""
    rng, stamps = random.Random(0), [file.read_bytes() for file in sorted(cut_outs.rglob("*.png"))]
    yield "photos", (file.read_bytes() for file in sorted(photos.rglob("*.jpg")))
    yield "cut-outs", stamps
    things = [one for one in map(decode_rgba, stamps) if min(one.size) >= Filters().min_side]
    for ground in GROUNDS:
        products = (as_product(one, ground, rng) for one in things)
        yield (
            f"cut-outs on {ground}",
            [jpeg(one) for one in products if one.getcolors(1) is None],
        )  # Skip solid images, such as black on black.
    garments = [Image.fromarray(one) for one in fashion_data.read(fashion, "t10k")[0][:GARMENTS]]
    for ground in GROUNDS:
        shown = (ImageOps.invert(one) if ground == "white" else one for one in garments)
        large = [one.resize((112, 112), Image.Resampling.BICUBIC).convert("RGB") for one in shown]
        yield f"garments on {ground}", map(jpeg, large)


def _bands(*shares: float, text: bool = False) -> Change:
    """Build a function that adds black or white bands at an image's left, top, right and bottom.

    `shares` gives each band's approximate thickness as a fraction of the image's height. With `text`, a web
    address is written on the bottom band.
    """

    def change(image: Image.Image, rng: random.Random) -> Image.Image:
        unit, (ground, ink) = image.height * rng.uniform(0.7, 1.3), rng.sample(GROUNDS, 2)
        sides = left, top, right, bottom = [round(unit * share) for share in shares]
        sheet = ImageOps.expand(image, (left, top, right, bottom), ground)
        if text:
            font = ImageFont.load_default(max(sides) // 2)
            ImageDraw.Draw(sheet).text((8, top + image.height + bottom // 5), "www.example.org", ink, font)
        return sheet

    return change


def _small_on_sheet(image: Image.Image, rng: random.Random) -> Image.Image:
    times = rng.uniform(1.5, 2.2) - 1
    return ImageOps.expand(image, tuple(round(side * times / 2) for side in image.size), rng.choice(GROUNDS))


FAULTS: dict[str, Change] = {
    "letterbox": _bands(0, 0.15, 0, 0.15),
    "pillarbox": _bands(0.2, 0, 0.2, 0),
    "frame": _bands(0.1, 0.1, 0.1, 0.1),
    "caption bar": _bands(0, 0, 0, 0.16, text=True),
    "instant photo": _bands(0.07, 0.07, 0.07, 0.25, text=True),
    "small on a sheet": _small_on_sheet,
    "blurred": lambda image, _: image.filter(ImageFilter.GaussianBlur(image.height / 16)),
    "solid": lambda image, _: image.resize((1, 1), Image.Resampling.BOX).resize(image.size),
}
COPIES: dict[str, Change] = {
    "half the size": lambda image, _: image.reduce(2),
    "JPEG of quality 30": lambda image, _: decode(jpeg(image, 30)),
    "6% brighter": lambda image, _: ImageEnhance.Brightness(image).enhance(1.06),
}


def caught(photos: Path) -> dict[str, float]:
    """Plant each kind of fault and duplicate in good photos, and return the fraction rejected of each."""
    rng = random.Random(0)
    files = [file.read_bytes() for file in rng.sample(sorted(photos.rglob("*.jpg")), 2 * PLANTED)]
    files = [data for data, reason in zip(files, reasons(files), strict=True) if not reason][:PLANTED]
    found = {}
    for name, change in (FAULTS | COPIES).items():
        changed = [jpeg(change(decode(data), rng)) for data in files]
        rejected = filter(None, reasons(changed + files * (name in COPIES)))
        found[name] = round(len(list(rejected)) / len(files), 3)
    return found


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    for argument in ("photos", "cut_outs", "fashion"):
        parser.add_argument(argument, type=Path)
    given = parser.parse_args()
    good = {name: rejections(files) for name, files in good_sets(**vars(given))}
    write_result("good-images", {"good": good, "caught": caught(given.photos)}, ["pillow"])
