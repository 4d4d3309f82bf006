"""Read the scores and training curves of finished outputs, so that runs can be compared."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from fnmatch import fnmatchcase
from typing import Any

from nextscale.assets.home.locate import Place
from nextscale.infra.families import FAMILIES
from nextscale.infra.files import storage
from nextscale.pipelines.workspace.models.series import FAMILY_LOSS, Series, read_series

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

FAMILY_CURVES = {FAMILY_LOSS + family: f"held-out loss of {family}" for family in FAMILIES}
"""The titles of the families' held-out losses, by metric."""

_OF_TOKENIZER = {
    "psnr": "PSNR",
    "ssim": "SSIM",
    "lpips": "LPIPS",
    "rfid": "rFID",
    "codebook_use": "codebook use",
}
_OF_PROMPTS = {"overall_accuracy": "accuracy", "clause_accuracy": "clause accuracy"}


def curves_of(place: Place, step: int | None = None) -> dict[str, Series]:
    """Return a transformer training's loss curves by title, or its reward curves if the training is RL.

    If `step` is given, the curves end at that step.
    """
    if rewards := read_series(place.folder, ["reward/*"], step):
        # The policy loss stays near 0, whatever the model learns.
        return {name.replace("/", ": ", 1): series for name, series in rewards.items()}
    found = read_series(place.folder, [*_CURVES, *FAMILY_CURVES], step)
    # The loss of an only family would repeat the total.
    titles = _CURVES | (FAMILY_CURVES if len(found.keys() & FAMILY_CURVES.keys()) > 1 else {})
    return {title: found[name] for name, title in titles.items() if name in found}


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
    elif kind == "rewards":
        found = {f"reward {name}": change.get("after") for name, change in figures["rewards"].items()}
    elif kind == "metrics":
        scores = figures["scores"].get(HELD_OUT) or {}
        found = {title: scores.get(name) for name, (title, _) in _ROWS.items() if name != "images"}
    return {name: value for name, value in found.items() if value is not None and math.isfinite(value)}
