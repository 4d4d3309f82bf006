"""The datasets of the race, as tensors.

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
"""Images that the pipeline gets. Encoding takes time, so only the UNet learns from all."""


def load(name: str, path: Path, folder: Path) -> dict[str, tuple[Tensor, Tensor]]:
    """Images [N, C, H, W] in bytes and labels [N] of `train` and `test`. Also writes `folder/source`."""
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
    """Bytes to the three channels in [-1, 1] that a tokenizer reads."""
    return (images_NCHW / 127.5 - 1).expand(-1, 3, -1, -1)


def to_bytes(images_NCHW: Tensor, channels: int) -> Tensor:
    """The reverse of `to_rgb`."""
    images_NCHW = images_NCHW.mean(dim=1, keepdim=True) if channels == 1 else images_NCHW
    return (127.5 * (images_NCHW + 1)).round().clamp(0, 255).byte()
