"""Read the scores and training curves of finished outputs, so that runs can be compared."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Mapping
from fnmatch import fnmatchcase
from statistics import fmean
from typing import Any

from nextscale.assets.home.locate import Place
from nextscale.infra import storage
from nextscale.jobs.train.so_far import measurements

Curve = dict[int, float]
"""A training curve: the value of one metric at each step."""

_CURVES = {
    "held_out/image": "held-out image loss",
    "held_out/text": "held-out text loss",
    "loss/held_out": "held-out loss",
    "image": "image loss",
    "text": "text loss",
    "loss": "loss",
}

_OF_TOKENIZER = {
    "psnr": "PSNR",
    "ssim": "SSIM",
    "lpips": "LPIPS",
    "rfid": "rFID",
    "codebook_use": "codebook use",
}
_OF_PROMPTS = {"overall_accuracy": "accuracy", "clause_accuracy": "clause accuracy"}


def curves_of(place: Place, step: int | None = None) -> dict[str, Curve]:
    """Return a transformer training's loss curves by title, or its reward curves if the training is RL.

    If `step` is given, the curves end at that step.
    """
    from nextscale.jobs.train.modality_losses import by_modality
    from nextscale.jobs.train.publish import REWARD, to_rows

    if (table := measurements(place.folder)) is None:
        return {}
    rewards = {name: name.replace("/", ": ", 1) for name in table.column_names if name.startswith(REWARD)}
    titles = rewards or _CURVES  # The policy loss stays near 0, whatever the model learns.
    found: dict[str, Curve] = defaultdict(dict)
    for row in to_rows(table[:step]):
        for name, value in (row | by_modality(row)).items():
            found[name][int(row["step"])] = value
    return {title: found[name] for name, title in titles.items() if name in found}


def compute_final_values(curves: Mapping[str, Curve]) -> dict[str, float]:
    """Reduce each training curve to a final value.

    A held-out loss gives its last value. Any other curve gives its mean over the last tenth of its steps.
    """
    found = {}
    for name, curve in curves.items():
        values = list(curve.values())
        found[name] = (
            values[-1] if name.startswith("held-out") else fmean(values[-math.ceil(len(values) / 10) :])
        )
    return found


def scores_of(place: Place, benchmarks: Mapping[str, Any]) -> dict[str, float]:
    """Return the scores of a finished evaluation by title, or an empty dict for any other output."""
    from nextscale.jobs.evaluate.metrics_table import _ROWS, HELD_OUT

    key, figures = place.asset.key, place.manifest.metadata if place.manifest else {}
    found: dict[str, Any] = {}
    if key == "evaluation/tokenizer":
        last = next(figures[stage] for stage in ("decoder", "joint", "pixel") if stage in figures)
        for level, row in last.items():
            found |= {f"{title} at level {level}": row.get(name) for name, title in _OF_TOKENIZER.items()}
    elif not fnmatchcase(key, "evaluation/*/*"):
        return {}
    elif (kind := key.rpartition("/")[2]) in benchmarks:
        summary = json.loads(storage.read_bytes(storage.join(place.folder, "data/summary.json")))
        # The judge is part of the name, because the scores of different judges are not comparable.
        judge = f", by {figures['judge']}" if figures.get("judge") else ""
        found = {name + judge: score["value"] for name, score in summary["scores"].items()}
    elif kind == "fixed_prompts":
        found = {title: figures.get(name) for name, title in _OF_PROMPTS.items()}
    elif kind == "metrics":
        scores = figures["scores"].get(HELD_OUT) or {}
        found = {title: scores.get(name) for name, (title, _) in _ROWS.items() if name != "images"}
    return {name: value for name, value in found.items() if value is not None and math.isfinite(value)}
