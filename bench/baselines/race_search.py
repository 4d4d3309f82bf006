"""The search for a model's size, learning rate and batch, by held-out loss at equal CPU time.

Shapes: N training images.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from bench.harness import kept
from bench.peers.timed_training import Peer, held_out_loss, train

Settings = dict[str, Any]

HELD_OUT, SHORT, LONG = 1000, 30, 100
"""Training images that no trial learns from, and the CPU seconds of both kinds of trial."""
TOLERANCE = 1.01
"""The race is longer than any trial, so the largest size whose loss is this close to the best is chosen."""


def search(
    build: Callable[..., Peer],
    data: tuple[Tensor, Tensor],
    start: Settings,
    changes: Sequence[tuple[str, Sequence[Any]]],
    folder: Path,
) -> dict[str, Any]:
    """Change one setting at a time, and keep what helps. Then try the best width and two more for longer.

    Args:
        build: makes a model of the settings other than `rate` and `batch`.
        data: images or codes [N, ...], and labels [N].
    """
    trials: dict[str, Settings] = {}

    def loss(settings: Settings, seconds: int = SHORT) -> float:
        key = " ".join(f"{name}={value}" for name, value in (settings | {"seconds": seconds}).items())
        found = kept(folder, f"trials/{key}", lambda: _trial(build, *data, seconds, **settings))
        trials[key] = settings | found
        return float(found["loss"])

    best = start
    for name, values in changes:
        best = min([best, *(best | {name: value} for value in values)], key=loss)
    widths = sorted({start["width"], *dict(changes)["width"]})
    sizes = [best | {"width": width} for width in widths[widths.index(best["width"]) :][:3]]
    least = min(loss(one, LONG) for one in sizes)
    best = [one for one in sizes if loss(one, LONG) <= TOLERANCE * least][-1]
    return {"chosen": best, "trials": list(trials.values())}


def _trial(
    build: Callable[..., Peer],
    inputs: Tensor,
    labels_N: Tensor,
    seconds: int,
    rate: float,
    batch: int,
    **size: Any,
) -> Mapping[str, float]:
    torch.manual_seed(0)
    model = build(**size)
    (seen,) = train(model, inputs[HELD_OUT:], labels_N[HELD_OUT:], [seconds], rate, batch)
    loss = held_out_loss(model, inputs[:HELD_OUT], labels_N[:HELD_OUT])
    print(f"{size}, rate {rate}, batch {batch}: loss {loss} after {seconds} s", flush=True)
    return {"cpu_seconds": seconds, "images_seen": seen, "loss": loss}
