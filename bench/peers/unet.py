"""A small class-conditional diffusion model built with diffusers, as a baseline for `race.py`.

Shapes: B batch, C channels, H W pixels, P values in a patch, h w patches.
"""

from __future__ import annotations

from importlib import import_module
from typing import Any

import torch
from torch import Tensor
from torch.nn import functional

from bench.peers.timed_training import Peer

# A static import would give mypy the types of diffusers' placeholders instead of its real classes.
diffusers = import_module("diffusers")

LABEL_DROPOUT = 0.1
START = {"width": 32, "layers": 1, "patch": 2, "growth": 2, "attention": True, "rate": 2e-3, "batch": 32}
CHANGES: list[tuple[str, list[Any]]] = [
    ("rate", [4e-3, 8e-3, 1.6e-2]),
    ("batch", [8, 16, 64]),
    ("width", [16, 48, 64]),
    ("growth", [1, 3]),
    ("patch", [1]),
    ("layers", [2]),
    ("attention", [False]),
    ("rate", [3e-3, 6e-3, 1.2e-2]),
    ("batch", [12, 24]),
]
"""The settings and values that the hyperparameter search tries, in order."""
NOISE = {"beta_schedule": "squaredcos_cap_v2", "prediction_type": "v_prediction"}


class Unet(Peer):
    """A class-conditional diffusion model: a `UNet2DModel` with a cosine noise schedule and v-prediction.

    The label whose value is `classes` means "no class", for classifier-free guidance.
    """

    def __init__(
        self,
        channels: int,
        side: int,
        classes: int,
        width: int,
        layers: int,
        patch: int,
        growth: int,
        attention: bool,
    ) -> None:
        """Build a UNet with two resolution levels.

        Patches of `patch` x `patch` pixels are folded into channels. The coarser level is `growth` times as
        wide as the finer one.
        """
        super().__init__()
        self.side, self.classes, self.patch = side, classes, patch
        self.noise = diffusers.DDPMScheduler(**NOISE)
        self.network = diffusers.UNet2DModel(
            in_channels=channels * patch**2,
            out_channels=channels * patch**2,
            block_out_channels=(width, growth * width),
            down_block_types=("DownBlock2D", "DownBlock2D"),
            up_block_types=("UpBlock2D", "UpBlock2D"),
            layers_per_block=layers,
            norm_num_groups=8,
            attention_head_dim=width,
            add_attention=attention,
            num_class_embeds=classes + 1,
        ).to(memory_format=torch.channels_last)

    def loss(self, images_BCHW: Tensor, labels_B: Tensor) -> Tensor:
        """Return the v-prediction loss on a batch of uint8 images, at random noise levels."""
        clean_BPhw = functional.pixel_unshuffle(images_BCHW / 127.5 - 1, self.patch)
        noise_BPhw = functional.pixel_unshuffle(torch.randn(images_BCHW.shape), self.patch)
        times_B = torch.randint(len(self.noise), labels_B.shape)
        labels_B = labels_B.masked_fill(torch.rand(len(labels_B)) < LABEL_DROPOUT, self.classes)
        predicted_BPhw = self.network(
            self.noise.add_noise(clean_BPhw, noise_BPhw, times_B), times_B, labels_B
        )
        wanted_BPhw = self.noise.get_velocity(clean_BPhw, noise_BPhw, times_B)
        return functional.mse_loss(predicted_BPhw.sample, wanted_BPhw)

    @torch.no_grad()
    def sample(
        self, labels_B: Tensor, seed: int, guidance: float, algorithm: str, steps: int, guided: float = 1
    ) -> Tensor:
        """Generate an image [B, C, H, W] in [-1, 1] for each label, with DPM-Solver++.

        Guidance is applied only during the first fraction `guided` of the steps.
        """
        solver = diffusers.DPMSolverMultistepScheduler(
            **NOISE, algorithm_type=algorithm, thresholding=True, timestep_spacing="trailing"
        )
        solver.set_timesteps(steps)
        generator, patches = torch.Generator().manual_seed(seed), self.side // self.patch
        noisy_BPhw = torch.randn(
            len(labels_B), self.network.config.in_channels, patches, patches, generator=generator
        )
        for step, time in enumerate(solver.timesteps):
            predicted_BPhw = self.network(noisy_BPhw, time, labels_B).sample
            if guidance != 1 and step < guided * steps:
                free_BPhw = self.network(noisy_BPhw, time, torch.full_like(labels_B, self.classes)).sample
                predicted_BPhw = free_BPhw.lerp(predicted_BPhw, guidance)
            noisy_BPhw = solver.step(predicted_BPhw, time, noisy_BPhw, generator=generator).prev_sample
        return functional.pixel_shuffle(noisy_BPhw, self.patch)
