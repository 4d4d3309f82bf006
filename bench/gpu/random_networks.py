"""Write small networks with random weights and published architectures, so that no check needs a download."""

from __future__ import annotations

import importlib
from pathlib import Path

import torch


@torch.random.fork_rng(devices=[])
def save_autoencoder(folder: Path) -> None:
    """Write an autoencoder with the architecture of Stable Diffusion's."""
    torch.manual_seed(0)
    importlib.import_module("diffusers").AutoencoderKL(
        block_out_channels=(16, 16, 32, 32),
        down_block_types=["DownEncoderBlock2D"] * 4,
        up_block_types=["UpDecoderBlock2D"] * 4,
        norm_num_groups=4,
    ).save_pretrained(folder)


@torch.random.fork_rng(devices=[])
def save_dinov2(folder: Path) -> None:
    """Write a DINOv2 encoder and its image processor."""
    transformers = importlib.import_module("transformers")
    torch.manual_seed(0)
    sizes = {"hidden_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = transformers.Dinov2Config(**sizes, image_size=112, patch_size=14)
    transformers.Dinov2Model(config).save_pretrained(folder)
    crop = {"size": {"shortest_edge": 112}, "crop_size": {"height": 112, "width": 112}}
    transformers.BitImageProcessor(**crop).save_pretrained(folder)
