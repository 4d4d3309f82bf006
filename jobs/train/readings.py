"""Work out how often a stage with `readings` reads each family's records, and describe the result.

A run calls these functions with the metadata of its packs, and `nextscale plan` with an estimate of that
metadata. This module does not import torch.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from nextscale.jobs.pack.settings import CAPPED, USAGE, Usage
from nextscale.jobs.train.settings import Readings, Stage

_ROUNDING = 1.1
"""The factor by which a family may exceed its limit without a warning, since steps and packs are whole."""


@dataclass(frozen=True)
class ReadingReport:
    """The length of a stage, and how often the stage reads each part of its mixture."""

    steps: int
    times: dict[str, float]
    """The mean number of readings of one record, by the name in the mixture."""
    lines: list[str]
    """The description for the user."""
    warnings: list[str]


def size_stage(stage: Stage, packs: Mapping[str, Any]) -> Stage:
    """Return a stage with its length in `steps`, given the metadata in the manifest of its packs."""
    mean_repeats = Usage.model_validate(packs[USAGE]).mean_repeats if USAGE in packs else 1.0
    return stage.on(packs["packs"], packs["tokens"], mean_repeats)


def report_readings(name: str, stage: Stage, packs: Mapping[str, Any]) -> ReadingReport | None:
    """Count how often the stage `name` reads each family, or return None if the stage has no `readings`.

    Args:
        packs: the metadata in the manifest of the stage's packs.
    """
    if (readings := stage.readings) is None or USAGE not in packs:
        return None
    usage, steps = Usage.model_validate(packs[USAGE]), size_stage(stage, packs).steps
    epochs = (steps - stage.resumed_steps) * stage.packs_per_step / packs["packs"]
    times = {family: epochs * repeats for family, repeats in usage.repeats.items()}
    wanted = readings.count_steps(packs["packs"] / stage.packs_per_step / usage.mean_repeats)
    key = f"stages.{name}.readings"
    listed = ", ".join(f"{family} {_format(one)}" for family, one in times.items())
    bound = "" if stage.has_explicit_length else _describe_bound(key, steps, wanted)
    lines = [f"readings of each record in {steps - stage.resumed_steps:,} steps: {listed}{bound}"]
    if usage.limited:
        shares = ", ".join(f"{family} gets only {usage.shares[family]:.1%}" for family in usage.limited)
        lines.append(f"{shares} of the tokens, to stay within {key}.max")
    # On very little data, the recipe's own `min_steps` asks for more readings, which is no surprise.
    slack = max(1.0, readings.min_steps / wanted) * _ROUNDING
    overfitted = {family: one for family, one in times.items() if one > slack * readings.get_limit(family)}
    cap_lines, cap_warnings = describe_cap(name, stage, packs)
    warnings = [*_warn(name, stage, readings, overfitted), *cap_warnings]
    return ReadingReport(steps, times, lines + cap_lines, warnings)


def describe_cap(name: str, stage: Stage, packs: Mapping[str, Any]) -> tuple[list[str], list[str]]:
    """Return the lines and the warnings about data that a stage's `packing.max_packs` has left out.

    The stage gets a warning if it repeats its packs, or if its length is given in passes over the data.
    """
    if CAPPED not in packs:
        return [], []
    key = f"stages.{name}.packing.max_packs"
    epochs = (size_stage(stage, packs).steps - stage.resumed_steps) * stage.packs_per_step / packs["packs"]
    left_out = f"{key} leaves out {min(0.999, packs[CAPPED]):.1%} of the mixture's tokens"
    if epochs <= _ROUNDING and not stage.epochs:
        return [f"{left_out}, for which the stage has no steps"], []
    fix = f"To use them: --set {key}=null, which trains this stage from its first step"
    return [], [f"{left_out}, and the stage reads the rest {_format(epochs)} times. {fix}"]


def _describe_bound(key: str, steps: int, wanted: int) -> str:
    if steps == wanted:
        return ""
    bound = "min_steps" if wanted < steps else "max_steps"
    return f". The data asks for {wanted:,}, but {key}.{bound} is {steps:,}"


def _warn(name: str, stage: Stage, readings: Readings, overfitted: Mapping[str, float]) -> Iterator[str]:
    """Yield a warning for each family that is read too often, with a remedy for each cause."""
    for family, times in overfitted.items():
        remedies = []
        if stage.has_explicit_length:
            remedies.append("train for fewer steps")
        elif readings.mean > readings.get_limit(family):
            remedies.append(f"lower stages.{name}.readings.mean")
        # A weight that the user sets turns rebalancing off, which could raise the family's share.
        if len(stage.portions) > 1 and not readings.rebalance:
            remedies.append(f"lower stages.{name}.mixture.{family}")
        yield (
            f"{name} reads each {family} record {_format(times)} times, which may overfit that data "
            f"(stages.{name}.readings allows {readings.get_limit(family):g}). To avoid it, "
            f"{' or '.join(remedies or ['add data'])}"
        )


def _format(times: float) -> str:
    return f"{times:,.0f}" if times >= 10 else f"{times:.2g}"
