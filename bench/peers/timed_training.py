"""Train a model for a given CPU time, with a learning rate that decays to zero as the time runs out."""

from __future__ import annotations

import time
from collections.abc import Iterator, Sequence

import torch
from torch import Tensor, nn

from nextscale.jobs.common.training.optimizers.muon import Muon

WARMUP, DECAY = 0.03, 0.6
"""The fractions of the training time for the learning rate's initial warm-up and its final decay."""


class Peer(nn.Module):
    """The base class for the class-conditional image generators that are compared at equal CPU time."""

    def loss(self, inputs: Tensor, labels_B: Tensor, /) -> Tensor:
        """Return the loss on a batch of labelled inputs, which are images or codes depending on the model."""
        raise NotImplementedError

    def list_muon_matrices(self) -> list[nn.Parameter]:
        """Return the matrices that Muon updates. By default there are none."""
        return []

    def optimizers(self) -> list[torch.optim.Optimizer]:
        """Return AdamW with VAR's betas and weight decay, and Muon if the model has matrices for it."""
        by_muon = self.list_muon_matrices()
        matrices = [weight for weight in self.parameters() if weight.ndim > 1 and weight not in set(by_muon)]
        others = [weight for weight in self.parameters() if weight.ndim <= 1]
        groups = [{"params": matrices, "weight_decay": 0.05}, {"params": others, "weight_decay": 0.0}]
        adamw = torch.optim.AdamW(groups, betas=(0.9, 0.95), fused=True)
        return [adamw, Muon(by_muon, momentum=0.9, weight_decay=0.05)] if by_muon else [adamw]


def train(
    model: Peer, inputs: Tensor, labels_N: Tensor, stops: Sequence[float], rate: float, batch: int
) -> Iterator[int]:
    """Train a model, and yield the number of images seen whenever its CPU seconds reach one of `stops`.

    The clock is paused while the caller handles a yielded value.
    """
    optimizers, batches, seen, seconds = model.optimizers(), _batches(len(labels_N), batch), 0, 0.0
    for stop in stops:
        model.train()
        start = time.process_time() - seconds
        while (seconds := time.process_time() - start) < stop:
            rows, done = next(batches), seconds / stops[-1]
            torch.autograd.backward(model.loss(inputs[rows], labels_N[rows]))
            nn.utils.clip_grad_norm_(model.parameters(), 2.0)
            for optimizer in optimizers:
                for group in optimizer.param_groups:
                    group["lr"] = rate * min(done / WARMUP, 1, (1 - done) / DECAY)
                optimizer.step()
                optimizer.zero_grad()
            seen += len(rows)
        yield seen


@torch.no_grad()
def held_out_loss(model: Peer, inputs: Tensor, labels_N: Tensor) -> float:
    """Return a model's mean held-out loss, with a fixed seed so that every model gets the same noise."""
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        losses = map(model.eval().loss, torch.split(inputs, 50), torch.split(labels_N, 50), strict=False)
        return round(torch.stack(list(losses)).mean().item(), 5)


def _batches(images: int, batch_size: int) -> Iterator[Tensor]:
    while True:
        yield from torch.randperm(images)[: images - images % batch_size].view(-1, batch_size)
