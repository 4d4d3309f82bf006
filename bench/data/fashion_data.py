"""Read Fashion-MNIST (Zalando Research, MIT licence) from its four idx files, and write it as Parquet.

`python -m bench.data.fashion_data IDX_FOLDER OUTPUT_FOLDER` writes the source data of the recipe
`fashion-mnist`. It stores the training images as PNGs, each captioned with its class name.

Shapes: N images, H W 28 pixels.
"""

from __future__ import annotations

import argparse
import gzip
import io
import math
import struct
import zlib
from pathlib import Path
from typing import Literal

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image

Bytes = npt.NDArray[np.uint8]

CLASSES = (
    "t-shirt",
    "trouser",
    "pullover",
    "dress",
    "coat",
    "sandal",
    "shirt",
    "sneaker",
    "bag",
    "ankle boot",
)
SIDE = 28
FILE_ROWS = 5000


def read(folder: Path, split: Literal["train", "t10k"]) -> tuple[Bytes, Bytes]:
    """Read the images [N, H, W] and labels [N] of a Fashion-MNIST split."""
    images_NHW = _read_idx(folder / f"{split}-images-idx3-ubyte", (SIDE, SIDE))
    labels_N = _read_idx(folder / f"{split}-labels-idx1-ubyte", ())
    # The MNIST digits come in files with the same names and shapes, but their classes are not equally large.
    if np.bincount(labels_N).tolist() != [len(images_NHW) / len(CLASSES)] * len(CLASSES):
        raise SystemExit(f"{folder}/{split}-* is not Fashion-MNIST, whose ten classes are equally large.")
    return images_NHW, labels_N


def _read_idx(plain: Path, item: tuple[int, ...]) -> Bytes:
    """Read an idx file of bytes as an array whose items have the shape `item`.

    If `plain` does not exist, its `.gz` version is read. Gzip is detected from the content, not the name.
    """
    path = plain if plain.exists() else plain.with_suffix(".gz")
    try:
        data = path.read_bytes()
        data = gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data
        magic, *shape = struct.unpack_from(f">{2 + len(item)}I", data)
    except (OSError, EOFError, zlib.error, struct.error) as error:
        raise SystemExit(f"Cannot read {path}: {error}. Name the folder with the four idx files.") from error
    values = np.frombuffer(data, np.uint8, offset=4 * (2 + len(item)))
    if magic != 0x801 + len(item) or tuple(shape[1:]) != item or len(values) != math.prod(shape):
        raise SystemExit(f"{path} is not a whole idx file of Fashion-MNIST. Download it again.")
    return values.reshape(shape).copy()


def write_parquet(
    images: Bytes, labels_N: Bytes, classes: tuple[str, ...], output: Path, limit: int | None
) -> None:
    """Write images [N, H, W] or [N, H, W, 3] to Parquet files as PNGs, captioned with their class names.

    Each file has up to `FILE_ROWS` rows, and becomes one unit of work in the pipeline. Existing files are
    kept.
    """
    images, labels_N = images[:limit], labels_N[:limit]
    output.mkdir(parents=True, exist_ok=True)
    for number, start in enumerate(range(0, len(labels_N), FILE_ROWS)):
        path, rows = output / f"train-{number:02d}.parquet", slice(start, start + FILE_ROWS)
        if not path.exists():
            captions = [classes[label] for label in labels_N[rows]]
            table = pa.table({"image": list(map(_png, images[rows])), "caption": captions})
            pq.write_table(table, path.with_suffix(".partial"))
            path.with_suffix(".partial").replace(path)


def _png(image: Bytes) -> bytes:
    file = io.BytesIO()
    Image.fromarray(image).save(file, "PNG")
    return file.getvalue()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("idx_folder", type=Path)
    parser.add_argument("output_folder", type=Path)
    parser.add_argument("--images", type=int, help="write only the first so many")
    arguments = parser.parse_args()
    write_parquet(*read(arguments.idx_folder, "train"), CLASSES, arguments.output_folder, arguments.images)
