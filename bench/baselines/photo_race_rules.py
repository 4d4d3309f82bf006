"""Define the fixed rules of the comparison on photographs: budgets, seeds, and the trials of each model."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

Settings = dict[str, Any]

MODELS = {"passes": "nextscale", "flow": "flow", "var": "VAR", "one-pass": "no passes"}
"""The label of each model's row in the sheet of samples, by the model's name."""

SECONDS, TRIAL_SECONDS = 1200, 75
"""The CPU seconds of a final training, and of one trial of a size and a learning rate."""
SEEDS = (0, 1)
SAMPLES = {"search": 30, "test": 100}
"""The number of images that are generated for one trial of sampling, and for the score of one training."""
BATCH = {"passes": 8, "one-pass": 8, "var": 8, "flow": 32}
"""The images per step. An image has 386 positions in the models of codes, and 64 in the flow model."""

_SIZES = [
    {"layers": layers, "width": width, "heads": heads}
    for layers, width, heads in ((2, 64, 1), (3, 96, 2), (4, 128, 2), (4, 192, 3))
]
_FIRST_RATE = {"passes": 1e-2, "one-pass": 1e-2, "var": 1e-2, "flow": 5e-3}


def search(name: str, run_trial: Callable[[Settings], Mapping[str, float]]) -> dict[str, Any]:
    """Choose a model's size and learning rate in five trials, and return them as `chosen`, with the `trials`.

    Three trials compare the three smallest sizes. The fourth halves the rate, and the fifth halves it again
    if that helped, or else doubles it. A final training is sixteen times as long as a trial, so it gets the
    next larger size.

    Args:
        name: a key of `MODELS`.
        run_trial: a function that trains with the given settings, and returns at least the held-out `loss`.
    """
    trials: list[Settings] = []

    def measure_loss(size: Settings, rate: float) -> float:
        settings = size | {"rate": rate}
        trials.append(settings | dict(run_trial(settings)))
        return float(trials[-1]["loss"])

    rate = _FIRST_RATE[name]
    loss, best = min((measure_loss(size, rate), number) for number, size in enumerate(_SIZES[:-1]))
    losses = {rate: loss, rate / 2: measure_loss(_SIZES[best], rate / 2)}
    last = rate / 4 if losses[rate / 2] < loss else rate * 2
    losses[last] = measure_loss(_SIZES[best], last)
    return {"chosen": _SIZES[best + 1] | {"rate": min(losses, key=losses.__getitem__)}, "trials": trials}


def list_samplings(name: str) -> list[Settings]:
    """Return the four sampling settings that a model tries."""
    if name == "flow":
        return [{"guidance": guidance} for guidance in (1.5, 2.5, 4, 6)]
    return [
        {"guidance": guidance, "temperature": first, "final_temperature": last}
        for guidance in (1.6, 2.5)
        for first, last in ((0.6, 0.35), (0.9, 0.5))
    ]
