"""A small class-conditional diffusion model of diffusers, for grey images.

Shapes: B batch, H W pixels, P = 4 pixels of a patch, h w patches.
"""

from __future__ import annotations

from importlib import import_module

import torch
from torch import Tensor
from torch.nn import functional

from peers.timed_training import Peer

diffusers = import_module("diffusers")  # its annotations describe placeholders, not its classes

PATCH = 2
"""Pixels per side that are folded into channels, which makes a step cheaper."""
LABEL_DROPOUT = 0.1
SAMPLING_STEPS = 12
NOISE = {"beta_schedule": "squaredcos_cap_v2", "prediction_type": "v_prediction"}


class Unet(Peer):
    """`UNet2DModel` with a cosine schedule and v-prediction; the label `classes` stands for no class."""

    batch_size, learning_rate = 32, 2e-3

    def __init__(self, side: int, classes: int) -> None:
        super().__init__()
        self.side, self.classes = side, classes
        self.noise = diffusers.DDPMScheduler(**NOISE)
        self.network = diffusers.UNet2DModel(
            in_channels=PATCH**2,
            out_channels=PATCH**2,
            block_out_channels=(32, 64),
            down_block_types=("DownBlock2D", "DownBlock2D"),
            up_block_types=("UpBlock2D", "UpBlock2D"),
            layers_per_block=1,
            norm_num_groups=8,
            attention_head_dim=32,
            num_class_embeds=classes + 1,
        ).to(memory_format=torch.channels_last)

    def loss(self, images_BHW: Tensor, labels_B: Tensor) -> Tensor:
        """The denoising loss of images in bytes."""
        clean_BPhw = functional.pixel_unshuffle(images_BHW[:, None] / 127.5 - 1, PATCH)
        noise_BPhw = torch.randn_like(clean_BPhw)
        times_B = torch.randint(len(self.noise), labels_B.shape)
        labels_B = labels_B.masked_fill(torch.rand(len(labels_B)) < LABEL_DROPOUT, self.classes)
        predicted_BPhw = self.network(
            self.noise.add_noise(clean_BPhw, noise_BPhw, times_B), times_B, labels_B
        )
        wanted_BPhw = self.noise.get_velocity(clean_BPhw, noise_BPhw, times_B)
        return functional.mse_loss(predicted_BPhw.sample, wanted_BPhw)

    @torch.no_grad()
    def sample(self, labels_B: Tensor, seed: int, guidance: float, algorithm: str) -> Tensor:
        """Images [B, H, W] in bytes, by an algorithm of DPM-Solver++; a guidance of 1 is none."""
        solver = diffusers.DPMSolverMultistepScheduler(
            **NOISE, algorithm_type=algorithm, thresholding=True, timestep_spacing="trailing"
        )
        solver.set_timesteps(SAMPLING_STEPS)
        generator, patches = torch.Generator().manual_seed(seed), self.side // PATCH
        noisy_BPhw = torch.randn(len(labels_B), PATCH**2, patches, patches, generator=generator)
        for time in solver.timesteps:
            predicted_BPhw = self.network(noisy_BPhw, time, labels_B).sample
            if guidance != 1:
                free_BPhw = self.network(noisy_BPhw, time, torch.full_like(labels_B, self.classes)).sample
                predicted_BPhw = free_BPhw.lerp(predicted_BPhw, guidance)
            noisy_BPhw = solver.step(predicted_BPhw, time, noisy_BPhw, generator=generator).prev_sample
        images_BHW = functional.pixel_shuffle(noisy_BPhw, PATCH)[:, 0]
        return ((images_BHW + 1) * 127.5).round().clamp(0, 255).byte()
