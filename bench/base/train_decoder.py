"""Train the small decoder to reconstruct images from the quantised latents of Stable Diffusion's encoder.

    python -m bench.base.train_decoder ./data ./home-1 ./small-decoder

The images are a round's data, whose latents are already in the cache of the round's home. The losses compare
pixels and ResNet-18's features. After the first steps, discriminators on those features add texture, as in
Projected GAN (arXiv 2111.01007). DINOv2 judges the decoder, so no loss uses it. An interrupted run resumes.

Shapes: B batch, P latent channels, h w cells, C channels, H W pixels.
"""

from __future__ import annotations

import argparse
import json
import random
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from safetensors.torch import load_file, save_file
from torch import Tensor, nn
from torch.nn.functional import l1_loss, mse_loss, normalize, relu
from torchvision.models import resnet18
from torchvision.models.feature_extraction import create_feature_extractor

import nextscale
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.training.optimizers.muon import Muon
from nextscale.jobs.tokenize.tokenizer.latents import cache_latents
from nextscale.model.hub import local_file
from nextscale.model.tokenizer.small_decoder import SmallDecoder

SIZES: dict[str, Any] = {"latent_channels": 4, "widths": [128, 64, 32], "blocks": [4, 3, 2]}
STEPS = 3500
_IMAGES = ("photos/train/*/*.png", "subjects/train/*/*.png", "edits/train/target/*.png")
_BATCH, _CROP_CELLS, _CELL = 4, 12, 8
_RATE, _WARMUP_STEPS, _SAVE_EVERY = 1.5e-3, 30, 250
_ADVERSARIAL_START, _ADVERSARIAL_WEIGHT = 1000, 0.1
_FEATURE_WIDTHS = {"relu": 64, "layer1": 64, "layer2": 128, "layer3": 256}

Pair = tuple[Tensor, Tensor]
"""The quantised latents [P, h, w] and the pixels [3, H, W] of an image, or a batch of both."""


@torch.no_grad()
def encode_images(data: Path, home: Path) -> list[Pair]:
    """Encode and quantise a round's photos, the images of its subjects and the targets of its edits."""
    tokenizer, runner = nextscale.load("flowers-v2").tokenizer, Runner("cpu", Inference(fast_kernels=True))
    cache_latents(tokenizer, str(home / "cache"), runner)
    runner.prepare_tokenizer(tokenizer)
    pairs = []
    for file in sorted(file for pattern in _IMAGES for file in data.glob(pattern)):
        latents_1Phw = tokenizer.features(image_1CHW := to_tensor([Image.open(file)]))
        grids = [(side, side) for side in (1, 2, 3, 4, 6, 8, latents_1Phw.shape[-1])]
        pairs.append((tokenizer.quantizer(latents_1Phw, grids).features[0], image_1CHW[0]))
    return pairs


def sample_crops(pairs: Sequence[Pair], rng: random.Random) -> Pair:
    """Cut a batch of random crops out of the latents, and the same crops out of the images."""
    latents, images = [], []
    for latents_Phw, image_CHW in rng.choices(pairs, k=_BATCH):
        top, left = (rng.randint(0, side - _CROP_CELLS) for side in latents_Phw.shape[1:])
        bottom, right = top + _CROP_CELLS, left + _CROP_CELLS
        latents.append(latents_Phw[:, top:bottom, left:right])
        images.append(image_CHW[:, _CELL * top : _CELL * bottom, _CELL * left : _CELL * right])
    return torch.stack(latents), torch.stack(images).contiguous(memory_format=torch.channels_last)


class Trainer:
    """The decoder with its discriminators and optimizers."""

    def __init__(self) -> None:
        resnet = resnet18().eval().requires_grad_(False)
        resnet.load_state_dict(load_file(local_file("timm/resnet18.a1_in1k/model.safetensors")))
        self._resnet = create_feature_extractor(resnet, list(_FEATURE_WIDTHS))
        self._resnet.to(memory_format=torch.channels_last)
        torch.manual_seed(0)
        self.decoder = SmallDecoder(**SIZES)
        self._heads = nn.ModuleList(map(_build_head, list(_FEATURE_WIDTHS.values())[1:]))
        weights = list(self.decoder.parameters())
        self._filters = [one for one in weights if one.ndim == 4][1:-1]
        # Muon takes only matrices, so it updates views that share the filters' memory.
        self._matrices = [one.detach().flatten(1) for one in self._filters]
        others = [one for one in weights if all(one is not inner for inner in self._filters)]
        self._optimizers = [
            Muon(self._matrices, weight_decay=0.05, momentum=0.9, stacked=True),
            torch.optim.Adam(others, betas=(0.9, 0.99)),
            torch.optim.Adam(self._heads.parameters(), betas=(0.5, 0.99)),
        ]
        self.stateful: list[Any] = [self.decoder, self._heads, *self._optimizers]

    def step(self, batch: Pair, rate: float, is_adversarial: bool) -> dict[str, float]:
        """Update the decoder and the discriminators on one batch, and return the losses."""
        decoded_BCHW, true_BCHW = self.decoder(batch[0]), batch[1]
        fake, real = self._extract_features(decoded_BCHW), self._extract_features(true_BCHW)
        losses: dict[str, Any] = {"pixels": l1_loss(decoded_BCHW, true_BCHW)}
        losses["features"] = sum(map(mse_loss, fake, real, strict=False)) / 2
        if is_adversarial:
            losses["adversarial"] = _ADVERSARIAL_WEIGHT * self._compute_hinge_loss(fake, 1)
        torch.autograd.backward(torch.as_tensor(sum(losses.values())), inputs=list(self.decoder.parameters()))
        if is_adversarial:
            fake = [one_BCHW.detach() for one_BCHW in fake]
            losses["discriminators"] = self._compute_hinge_loss(real, 1) + self._compute_hinge_loss(fake, -1)
            losses["discriminators"].backward()
        for matrix, filters in zip(self._matrices, self._filters, strict=True):
            assert filters.grad is not None
            matrix.grad, filters.grad = filters.grad.flatten(1), None
        for optimizer in self._optimizers:
            optimizer.param_groups[0]["lr"] = rate
            optimizer.step()
            optimizer.zero_grad()
        return {name: round(loss.item(), 3) for name, loss in losses.items()}

    def _extract_features(self, images_BCHW: Tensor) -> list[Tensor]:
        """Return ResNet's feature maps, with a root mean square of 1 at each position."""
        maps = self._resnet((images_BCHW + 0.1) / 0.45).values()  # ImageNet's mean and deviation
        return [normalize(one_BCHW, dim=1, eps=1e-2) * one_BCHW.shape[1] ** 0.5 for one_BCHW in maps]

    def _compute_hinge_loss(self, features: Sequence[Tensor], label: int) -> Tensor:
        """Return the discriminators' mean loss if the features are labelled real (1) or decoded (-1)."""
        pairs = zip(self._heads, features[1:], strict=True)
        return torch.stack([relu(1 - label * head(one_BCHW)).mean() for head, one_BCHW in pairs]).mean()


def _build_head(width: int) -> nn.Module:
    layers = nn.Conv2d(width, 64, 1), nn.LeakyReLU(0.2), nn.Conv2d(64, 64, 3, 2, 1), nn.LeakyReLU(0.2)
    return nn.Sequential(*layers, nn.Conv2d(64, 1, 1))


def export_decoder(decoder: SmallDecoder, out: Path) -> None:
    """Write the decoder's configuration, and its weights in half precision."""
    config = {"format": 1, **SIZES, "autoencoder": "stabilityai/sd-vae-ft-mse"}
    out.mkdir(parents=True, exist_ok=True)
    (out / "config.json").write_text(json.dumps(config) + "\n", "utf-8")
    save_file({name: one.half() for name, one in decoder.state_dict().items()}, out / "model.safetensors")


def main(data: Path, home: Path, out: Path, steps: int, start_from: Path | None) -> None:
    """Train the decoder on one thread, and export it at every checkpoint."""
    torch.set_num_threads(1)
    pairs, trainer = encode_images(data, home), Trainer()
    if start_from:
        trainer.decoder.load_state_dict(load_file(start_from / "model.safetensors"))
    checkpoint, done = out.with_name(f"{out.name}.checkpoint"), 0
    if checkpoint.exists():
        done, states = torch.load(checkpoint, weights_only=True)
        for part, state in zip(trainer.stateful, states, strict=True):
            part.load_state_dict(state)
    for step in range(done + 1, steps + 1):
        rate = _RATE * min(1, step / _WARMUP_STEPS, 2 * (steps + 1 - step) / steps)
        losses = trainer.step(sample_crops(pairs, random.Random(step)), rate, step > _ADVERSARIAL_START)
        if step % _SAVE_EVERY == 0 or step == steps:
            print(f"step {step:,} of {steps:,}: {losses}", flush=True)
            export_decoder(trainer.decoder, out)
            partial = checkpoint.with_suffix(".partial")
            torch.save((step, [part.state_dict() for part in trainer.stateful]), partial)
            partial.replace(checkpoint)


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("data", type=Path, help="the folder that write_data.py wrote")
    parser.add_argument("home", type=Path, help="the round's home, whose cached latents are used")
    parser.add_argument("out", type=Path, help="the folder for the decoder")
    parser.add_argument("--steps", type=int, default=STEPS, help="the number of optimizer steps")
    parser.add_argument("--start-from", type=Path, help="the folder of a decoder to train further")
    main(**vars(parser.parse_args()))
