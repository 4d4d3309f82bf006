"""Load Fashion-MNIST and CIFAR-10 as tensors for the model comparison in `race.py`.

Shapes: N images, C channels, H W pixels.
"""

from __future__ import annotations

from pathlib import Path

import torch
from safetensors.torch import load_file
from torch import Tensor

from bench.baselines.race_judges import save
from bench.data import cifar_data, fashion_data

CLASSES = {"fashion-mnist": fashion_data.CLASSES, "cifar-10": cifar_data.CLASSES}
ENCODED = {"fashion-mnist": 20_000, "cifar-10": 30_000}
"""The number of training images that the pipeline gets from each dataset.

Encoding takes time, so only the UNet, which needs no codes, trains on the whole dataset.
"""


def load(name: str, path: Path, folder: Path) -> dict[str, tuple[Tensor, Tensor]]:
    """Load a dataset's `train` and `test` splits, each as uint8 images [N, C, H, W] and labels [N].

    The first call caches the tensors in `folder`, and writes the pipeline's Parquet input to `folder/source`.
    """
    file = folder / "images.safetensors"
    if not file.exists():
        if name == "cifar-10":
            train, test = cifar_data.read(path, "train"), cifar_data.read(path, "test")
        else:
            train, test = fashion_data.read(path, "train"), fashion_data.read(path, "t10k")
        fashion_data.write_parquet(*train, CLASSES[name], folder / "source", ENCODED[name])
        tensors = {}
        for split, (images, labels_N) in {"train": train, "test": test}.items():
            tensors[split] = torch.from_numpy(images).view(*images.shape[:3], -1).permute(0, 3, 1, 2)
            tensors[f"{split}_labels"] = torch.from_numpy(labels_N).long()
        save(tensors, file)
    tensors = load_file(file)
    return {split: (tensors[split], tensors[f"{split}_labels"]) for split in ("train", "test")}


def to_rgb(images_NCHW: Tensor) -> Tensor:
    """Convert uint8 images to the tokenizer's input format: three channels with values in [-1, 1]."""
    return (images_NCHW / 127.5 - 1).expand(-1, 3, -1, -1)


def to_bytes(images_NCHW: Tensor, channels: int) -> Tensor:
    """Convert images in [-1, 1] to uint8, averaging the colour channels if `channels` is 1."""
    images_NCHW = images_NCHW.mean(dim=1, keepdim=True) if channels == 1 else images_NCHW
    return (127.5 * (images_NCHW + 1)).round().clamp(0, 255).byte()
