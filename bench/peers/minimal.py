"""Wrap our transformer, as `examples/train_minimal.py` builds it, for the same timed trials as the peers.

Shapes: B batch, N tokens of an image, C codebook width, h w cells.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from bench.peers.timed_training import Peer
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.transformer.config import ExtraInput, Passes
from nextscale.model.transformer.generation.generate import generate_indices
from nextscale.model.transformer.generation.sampling_options import SamplingOptions
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, pack

sys.path.append(str(Path(__file__).parents[2] / "examples"))
import train_minimal

train_minimal.DEVICE = "cpu"

START = {"width": 48, "layers": 2, "heads": 2, "rate": 2e-2, "batch": 16}
CHANGES: list[tuple[str, list[Any]]] = [("width", [64, 96]), ("layers", [1, 3]), ("rate", [1e-2])]
"""The settings and values that the hyperparameter search tries, in order.

The list is short because earlier trials have already tuned the starting point.
"""


class Minimal(Peer):
    """A small nextscale transformer used as a class-conditional model, with class names as its prompts."""

    def __init__(
        self,
        tokenizer: ImageTokenizer,
        schedule: ScaleSchedule,
        classes: Sequence[str],
        passes: Passes = 1,
        extra_inputs: Sequence[ExtraInput] = (),
        **size: int,
    ) -> None:
        super().__init__()
        network = train_minimal.new_transformer(tokenizer, passes=passes, **size)
        self.network, self.schedule = network.with_extra_inputs(extra_inputs, torch.initial_seed()), schedule
        self.network.visual.codebook.requires_grad_(False)  # Adding inputs has rebuilt the parameters.
        self.prompts = [train_minimal.TEXT.encode(name) for name in classes]
        self._sum_codes = tokenizer.quantizer.features

    def optimizers(self) -> list[torch.optim.Optimizer]:
        """Return the Muon and AdamW optimizers that `train_minimal.py` uses for the network."""
        return train_minimal.new_optimizers(self.network)

    def loss(self, codes_B2N: Tensor, labels_B: Tensor) -> Tensor:
        """Return the weighted loss of a batch in training mode, or its nats per code in evaluation mode.

        Each image has input codes and target codes. In training mode, 10% of the captions are dropped for
        classifier-free guidance.
        """
        documents: list[list[Part]] = []
        for (inputs_N, targets_N), label in zip(codes_B2N.numpy(), labels_B.tolist(), strict=True):
            caption = TextPart(self.prompts[label], loss=False)
            image = ImagePart(self.schedule, inputs_N, targets_N)
            documents.append([image] if self.training and torch.rand(()) < 0.1 else [caption, image])
        if not self.training:
            return torch.tensor(train_minimal.code_loss(self.network, documents))
        report = self.network.pack_loss(pack(documents, self.network.config, alpha=0.5))
        return report.loss_sum / report.weight_sum

    def sample_latents(self, labels_B: Tensor, seed: int, guidance: float, **temperatures: Any) -> Tensor:
        """Generate the sum [B, C, h, w] of an image's codes for each label.

        As in VAR, the guidance starts at 1 and rises with each scale, and `guidance` is its mean.
        """
        sampling = SamplingOptions(guidance=1, final_guidance=2 * guidance - 1, **temperatures)
        prompts = [self.prompts[label] for label in labels_B.tolist()]
        seeds = range(seed * len(prompts), (seed + 1) * len(prompts))
        codes_BN = generate_indices(self.network, prompts, self.schedule, sampling, seeds)
        return self._sum_codes(codes_BN, self.schedule.grids).detach()
