"""Search for a model's size, learning rate and batch size, by held-out loss at equal CPU time.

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
"""The number of images held out from all trials, and the CPU seconds of a short and of a long trial."""
TOLERANCE = 1.01
"""The factor by which a wider model's loss may exceed the best loss and still be chosen.

The final training is longer than any trial, which favours larger models.
"""


def search(
    build: Callable[..., Peer],
    data: tuple[Tensor, Tensor],
    start: Settings,
    changes: Sequence[tuple[str, Sequence[Any]]],
    folder: Path,
) -> dict[str, Any]:
    """Search for a model's hyperparameters greedily, and return the `chosen` settings and all `trials`.

    Short trials change one setting at a time, and keep each change that lowers the held-out loss. Long trials
    then compare the best width with the next two larger widths.

    Args:
        build: a function that builds a model from all settings except `rate` and `batch`.
        data: the images or codes [N, ...], and their labels [N].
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
