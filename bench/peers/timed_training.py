"""Train a peer for a given CPU time, with AdamW and a rate that falls to zero as the time runs out."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import save_file
from torch import Tensor, nn

WARMUP, DECAY = 0.03, 0.6
"""Shares of the time in which the rate rises, at the start, and falls, at the end."""


class Peer(nn.Module):
    """A class-conditional model with the settings of its training."""

    batch_size: int
    learning_rate: float

    def loss(self, inputs: Tensor, labels_B: Tensor, /) -> Tensor:
        """The loss of a batch of images or codes."""
        raise NotImplementedError


def train(
    model: Peer, inputs: Tensor, labels_N: Tensor, seconds: float, shares: Sequence[float], folder: Path
) -> list[dict[str, Any]]:
    """Train, and save the weights after each share of the time; return a description of each checkpoint."""
    matrices = [weight for weight in model.parameters() if weight.ndim > 1]
    others = [weight for weight in model.parameters() if weight.ndim <= 1]
    groups = [{"params": matrices, "weight_decay": 0.05}, {"params": others, "weight_decay": 0.0}]
    optimizer = torch.optim.AdamW(groups, betas=(0.9, 0.95), fused=True)
    folder.mkdir(parents=True, exist_ok=True)
    batches, points, seen, start = _batches(len(labels_N), model.batch_size), [], 0, time.process_time()
    model.train()
    for share in shares:
        while (done := (time.process_time() - start) / seconds) < share:
            for group in optimizer.param_groups:
                group["lr"] = model.learning_rate * min(done / WARMUP, 1, (1 - done) / DECAY)
            optimizer.zero_grad()
            rows = next(batches)
            model.loss(inputs[rows], labels_N[rows]).backward()  # type: ignore[no-untyped-call]
            nn.utils.clip_grad_norm_(model.parameters(), 2.0)
            optimizer.step()
            seen += len(rows)
        name = f"{share}.safetensors"
        save_file({key: value.contiguous() for key, value in model.state_dict().items()}, folder / name)
        points.append({"checkpoint": name, "cpu_seconds": round(done * seconds), "images_seen": seen})
        print(points[-1], flush=True)
    return points


def _batches(images: int, batch_size: int) -> Iterator[Tensor]:
    while True:
        yield from torch.randperm(images)[: images - images % batch_size].view(-1, batch_size)
