"""Measure how well and how fast packing finds the copies of held-out images.

    python -m bench.curation.split_copies IMAGES...

Recall is measured on copies that are made from each image in the folders. The pairs of different files that
match are listed, so that they can be looked at. The search is timed with random signatures.
"""

from __future__ import annotations

import argparse
import io
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
from PIL import Image, ImageOps

from bench.harness import write_result
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.signatures import SIZE, sign_image
from nextscale.jobs.curate.content_index import SCHEMA, ContentIndex

QUERIES = 200_000


def compress(image: Image.Image, quality: int) -> Image.Image:
    """Return an image after it was saved as a JPEG."""
    image.save(buffer := io.BytesIO(), "JPEG", quality=quality)
    return decode(buffer.getvalue())


COPIES: dict[str, Callable[[Image.Image], Image.Image]] = {
    "quality_50": lambda image: compress(image, 50),
    "mirrored": lambda image: compress(ImageOps.mirror(image), 90),
    "128_pixels": lambda image: compress(ImageOps.contain(image, (128, 128)), 85),
    "cropped_5_percent": lambda image: ImageOps.crop(image, min(image.size) // 40),
}


def tabulate(signatures: Sequence[bytes | None], first_key: int = 0) -> pa.Table:
    """Return a table of contents with different keys, so that only their signatures can match."""
    return pa.table([np.arange(len(signatures), dtype=np.uint64) + first_key, signatures], schema=SCHEMA)


def measure_accuracy(folder: Path) -> dict[str, Any]:
    """Return the recall for each kind of copy of a folder's images, and the files that match each other."""
    paths = sorted(one for one in folder.rglob("*") if one.suffix.lower() in (".jpg", ".png"))
    images = (decode(path.read_bytes()) for path in paths)
    rows = [[sign_image(one), *(sign_image(make(one)) for make in COPIES.values())] for one in images]
    originals, *copies = zip(*rows, strict=True)
    index = ContentIndex(tabulate(originals))
    found = (index.match(tabulate(some, len(paths))) for some in copies)
    recall = {
        name: int((own == theirs).sum()) / len(paths)
        for name, (own, theirs) in zip(COPIES, found, strict=True)
    }
    pairs = {
        (one, other) for one, other in zip(*index.match(tabulate(originals)), strict=True) if one < other
    }
    names = [[str(paths[one].relative_to(folder)) for one in pair] for pair in sorted(pairs)]
    return {"images": len(paths), "recall": recall, "matching_files": names}


def time_search(held_out: int) -> float:
    """Return the microseconds that the search for one image takes among `held_out` others."""
    rng = np.random.default_rng(0)
    own, others = ([rng.bytes(SIZE) for _ in range(count)] for count in (held_out, QUERIES))
    index, queries = ContentIndex(tabulate(own)), tabulate(others, held_out)
    start = time.process_time()
    for first in range(0, QUERIES, 1000):
        index.match(queries.slice(first, 1000))
    return (time.process_time() - start) / QUERIES * 1e6


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("images", type=Path, nargs="+", help="folders of real images")
    figures: dict[str, Any] = {one.name: measure_accuracy(one) for one in parser.parse_args().images}
    figures["microseconds_per_image"] = {count: time_search(count) for count in (20_000, 100_000, 2_000_000)}
    write_result("split-copies", figures, ["numpy", "pillow"])
