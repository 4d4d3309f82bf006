"""Read CIFAR-10 (Alex Krizhevsky, "Learning Multiple Layers of Features from Tiny Images", 2009).

`python -m bench.data.cifar_data CIFAR OUTPUT_FOLDER` writes the source data of the recipes `cifar-10` and
`cifar-10-paper`. It stores the training images as PNGs in Parquet, each captioned with its class name. CIFAR
is either a download of https://www.cs.toronto.edu/~kriz/cifar-10-binary.tar.gz, or a folder of
`train/CLASS/*.jpg`.

Shapes: N images, C channels, H W 32 pixels.
"""

from __future__ import annotations

import argparse
import tarfile
import zlib
from pathlib import Path

import numpy as np
from PIL import Image

from bench.data.fashion_data import Bytes, write_parquet

CLASSES = ("airplane", "automobile", "bird", "cat", "deer", "dog", "frog", "horse", "ship", "truck")
SIDE = 32
BATCHES = {"train": [f"data_batch_{number}" for number in range(1, 6)], "test": ["test_batch"]}


def read(path: Path, split: str) -> tuple[Bytes, Bytes]:
    """Read the images [N, H, W, C] and labels [N] of CIFAR-10's `train` or `test` split."""
    try:
        return _read_folder(path / split) if path.is_dir() else _read_archive(path, split)
    except (OSError, EOFError, KeyError, ValueError, tarfile.TarError, zlib.error) as error:
        raise SystemExit(f"Cannot read {path}: {error}. Name the whole cifar-10-binary.tar.gz.") from error


def _read_archive(path: Path, split: str) -> tuple[Bytes, Bytes]:
    """Read a split from CIFAR-10's binary archive, because its Python archive would need unpickling."""
    with tarfile.open(path, "r:gz") as archive:
        files = (archive.extractfile(f"cifar-10-batches-bin/{name}.bin") for name in BATCHES[split])
        data = b"".join(file.read() for file in files if file)
    rows = np.frombuffer(data, np.uint8).reshape(-1, 1 + 3 * SIDE**2)
    return rows[:, 1:].reshape(-1, 3, SIDE, SIDE).transpose(0, 2, 3, 1).copy(), rows[:, 0].copy()


def _read_folder(folder: Path) -> tuple[Bytes, Bytes]:
    """Read images and labels from a folder that has one subfolder per class.

    The classes are interleaved, so that the first images are a balanced sample.
    """
    by_class = (sorted((folder / name).iterdir()) for name in CLASSES)
    files = [file for turn in zip(*by_class, strict=True) for file in turn]
    images_NHWC = np.stack([np.asarray(Image.open(file).convert("RGB")) for file in files])
    return images_NHWC, np.array([CLASSES.index(file.parent.name) for file in files], np.uint8)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("cifar", type=Path)
    parser.add_argument("output_folder", type=Path)
    parser.add_argument("--images", type=int, help="write only the first so many")
    arguments = parser.parse_args()
    write_parquet(*read(arguments.cifar, "train"), CLASSES, arguments.output_folder, arguments.images)
