"""Wrap our transformer, as `examples/train_minimal.py` builds it, for the same timed trials as the peers.

Shapes: B batch, N tokens of an image.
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
from nextscale.model.transformer.layout import ImagePart, Part, TextPart, pack

sys.path.append(str(Path(__file__).parents[2] / "examples"))
import train_minimal

train_minimal.DEVICE = "cpu"

START = {"width": 48, "layers": 2, "heads": 2, "rate": 2e-2, "batch": 16}
CHANGES: list[tuple[str, list[Any]]] = [("width", [64, 96]), ("layers", [1, 3]), ("rate", [1e-2])]
"""The settings and values that the hyperparameter search tries, in order.

The list is short because `fashion_trials.py` has already tuned the starting point.
"""


class Minimal(Peer):
    """A small nextscale transformer used as a class-conditional model, with class names as its prompts."""

    def __init__(
        self, tokenizer: ImageTokenizer, schedule: ScaleSchedule, classes: Sequence[str], **size: int
    ) -> None:
        super().__init__()
        self.network, self.schedule = train_minimal.new_transformer(tokenizer, passes=1, **size), schedule
        self.captions = [TextPart(train_minimal.TEXT.encode(name), loss=False) for name in classes]

    def optimizers(self) -> list[torch.optim.Optimizer]:
        """Return the Muon and AdamW optimizers that `train_minimal.py` uses for the network."""
        return train_minimal.new_optimizers(self.network)

    def loss(self, codes_BN: Tensor, labels_B: Tensor) -> Tensor:
        """Return the weighted loss of a batch in training mode, or its nats per code in evaluation mode.

        In training mode, 10% of the captions are dropped for classifier-free guidance.
        """
        documents: list[list[Part]] = []
        for codes_N, label in zip(codes_BN.numpy(), labels_B.tolist(), strict=True):
            image = ImagePart(self.schedule, codes_N, codes_N)
            documents.append(
                [image] if self.training and torch.rand(()) < 0.1 else [self.captions[label], image]
            )
        if not self.training:
            return torch.tensor(train_minimal.code_loss(self.network, documents))
        report = self.network.pack_loss(pack(documents, self.network.config, alpha=0.5))
        return report.loss_sum / report.weight_sum
