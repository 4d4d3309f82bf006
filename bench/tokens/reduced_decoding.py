"""Measure the CPU time that `inference.reduced_decoding` saves on large JPEGs, and how the pixels change.

    python -m bench.tokens.reduced_decoding PHOTOS

Each of eight JPEGs has 4000x3000 pixels. It is a mosaic of the photos below PHOTOS at their own size, so
it has fine detail everywhere. The time covers decoding, and resizing to a square as extraction does.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Iterator
from itertools import cycle, product
from pathlib import Path

import numpy as np
from PIL import Image

from bench.harness import write_result
from nextscale.jobs.common.media.images import decode_covering, fit
from nextscale.model.images.encoding import encode_image

SIZE, TILE = (4000, 3000), 345


def build_mosaic(photos: Iterator[Path]) -> bytes:
    """Return a JPEG that is covered with the next photos."""
    mosaic = Image.new("RGB", SIZE)
    for left, top in product(*(range(0, side, TILE) for side in SIZE)):
        mosaic.paste(Image.open(next(photos)), (left, top))
    return encode_image(mosaic, "JPEG", quality=90)


def measure(files: list[bytes], side: int) -> dict[str, float]:
    """Return the milliseconds per image in full and reduced, and the PSNR between the two results."""
    figures, pixels = {}, []
    for name, covered in (("full_ms", None), ("reduced_ms", 2 * side)):
        start = time.process_time()
        images = [fit(decode_covering(data, covered), side, side) for data in files]
        figures[name] = round(1000 * (time.process_time() - start) / len(files), 1)
        pixels.append(np.array(images, np.float32))
    error = float(np.square(pixels[0] - pixels[1]).mean())
    return figures | {"psnr": round(10 * np.log10(255**2 / error), 1)}


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("photos", type=Path, help="a folder of JPEG photos of at least 345 pixels")
    paths = cycle(sorted(parser.parse_args().photos.rglob("*.jpg")))
    mosaics = [build_mosaic(paths) for _ in range(8)]
    write_result("reduced-decoding", {str(one): measure(mosaics, one) for one in (128, 256, 512)}, ["pillow"])
