"""Build the folders of JPEG photos on which `costs.py` measures the pipeline.

A set starts with the real photos that have its size. The rest are mosaics of random crops of real photos,
which compress and decode like photos, and are no duplicates of each other.
"""

from __future__ import annotations

import math
import random
import shutil
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache
from pathlib import Path

from PIL import Image

_SMALL_MEGAPIXELS = 0.2
"""The size up to which a set is made from the small photos."""

_WORDS = (
    "a small red old bright wooden flower table dog garden window beside under near the quiet street light"
)


@dataclass(frozen=True)
class PhotoSet:
    """The number of a set's photos, the range of their sizes, and whether they have caption files."""

    count: int
    megapixels: tuple[float, float]
    has_captions: bool = False
    quality: int = 90
    """The JPEG quality of the mosaics."""


def write_caption(rng: random.Random) -> str:
    """Return a sentence of 8 to 24 random words."""
    return " ".join(rng.choices(_WORDS.split(), k=rng.randint(8, 24))).capitalize() + "."


def build_set(folder: Path, wanted: PhotoSet, small: Path, large: Path) -> None:
    """Write a set to a folder, unless it is there. `small` and `large` are folders of real JPEG photos."""
    if folder.exists():
        return
    low, high = wanted.megapixels
    pool = sorted((small if high <= _SMALL_MEGAPIXELS else large).rglob("*.jpg"))
    rng, partial = random.Random(wanted.count), folder.with_suffix(".partial")
    real = [path for path in pool if low <= _read_megapixels(path) <= high]
    real = rng.sample(real, min(len(real), wanted.count))
    partial.mkdir(parents=True, exist_ok=True)
    for number, name in enumerate(rng.sample(range(wanted.count), wanted.count)):
        path = partial / f"{name:06d}.jpg"
        if number < len(real):
            shutil.copyfile(real[number], path)
        else:
            _make_mosaic(pool, rng.uniform(low, high), rng).save(path, quality=wanted.quality)
        if wanted.has_captions:
            path.with_suffix(".txt").write_text(write_caption(rng))
    _decode.cache_clear()
    (partial.parent / f"{folder.name}.real").write_text(str(len(real)))
    partial.rename(folder)


def _read_megapixels(path: Path) -> float:
    with Image.open(path) as image:
        return image.width * image.height / 1e6


@cache
def _decode(path: Path) -> Image.Image:
    with Image.open(path) as image:
        return image.convert("RGB")


def _make_mosaic(pool: Sequence[Path], megapixels: float, rng: random.Random) -> Image.Image:
    """Return a 4:3 image of three by three crops, each at about its photo's own resolution or less."""
    height = round(math.sqrt(megapixels * 1e6 * 3 / 4) / 3)
    width = round(height * 4 / 3)
    mosaic = Image.new("RGB", (3 * width, 3 * height))
    for tile in range(9):
        photo = _decode(rng.choice(pool))
        scale = min(rng.uniform(1, 3), photo.width / width, photo.height / height)
        left, top = (
            rng.uniform(0, max(0, a - scale * b)) for a, b in zip(photo.size, (width, height), strict=True)
        )
        box = (left, top, min(photo.width, left + scale * width), min(photo.height, top + scale * height))
        crop = photo.resize((width, height), Image.Resampling.BILINEAR, box)
        mosaic.paste(crop, (tile % 3 * width, tile // 3 * height))
    return mosaic
