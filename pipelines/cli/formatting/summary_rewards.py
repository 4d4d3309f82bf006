"""Describe, for a run's summary, how GRPO changed each reward on fresh seeds."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING

from nextscale.assets.train.reward_changes import RewardChange, describe_variety, read_changes
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.jobs.reinforce.settings import COMPARISON
from nextscale.pipelines.api.suggested_commands import command, shorten_path

if TYPE_CHECKING:
    from nextscale.pipelines.api.build import RunResult


def reward_lines(made: RunResult, prompt: str, verbose: bool = True) -> Iterator[str]:
    """Yield the rewards before and after GRPO, or nothing if the run has not compared them.

    With `verbose`, each reward has a line with its interval. Otherwise all rewards share one line.

    If a reward got clearly worse, a last line gives the command that generates `prompt` with the
    earlier model.
    """
    folders, section = {one.asset: one.folder for one in made.outputs}, made.recipe.reinforcement
    if COMPARISON not in folders or section is None or section.compare is None:
        return
    manifest = read_manifest(folders[COMPARISON])
    changes = read_changes(manifest)
    if verbose:
        yield f"before → after GRPO, on {section.compare.samples:,} fresh seeds:"
        for one in changes:
            name = f"reward {one.name}" if one.weight else f"judge {one.name} (not optimised)"
            is_partial = 1 < one.pairs < section.compare.samples
            yield f"  {name}: {one.describe()}{f'; only {one.pairs:,} pairs have scores' * is_partial}"
        yield from (f"  {line}" for line in describe_variety(manifest))
        images = Output(folders[COMPARISON]).pictures().values()
        yield from (f"  images: {shorten_path(uri)}" for uri in images)
    else:
        yield f"GRPO, on {section.compare.samples:,} fresh seeds: {_describe_briefly(changes)}"
    worse = [one for one in changes if one.is_worse]
    for one in worse if verbose else ():
        if one.weight:
            yield f"  The reward {one.name} got clearly worse, although it was optimised."
        else:
            yield f"  The judge {one.name} got clearly worse, so GRPO may have exploited its reward."
    if not worse:
        return
    stage = list(made.recipe.stages)[-1]
    if section.start_from:
        earlier = section.start_from.removesuffix("/transformer")
        option = ["--model", earlier]
    else:
        earlier = name_of(folders[f"training/{stage}"])
        # `--stage` refers to the home's recipe, which an experiment leaves unchanged.
        option = ["--model", earlier] if made.is_experiment else ["--stage", stage]
    generate = command(made.home, "generate", prompt, *option)
    if verbose:
        yield f"  The model before GRPO is {earlier}. To use it: {generate}"
    else:
        yield f"  to use the model before GRPO: {generate}"


def _describe_briefly(changes: Sequence[RewardChange]) -> str:
    """Give the means of the scores that clearly changed, and only the names of the other scores."""
    parts = []
    groups: dict[str, list[str]] = {}
    for one in changes:
        if one.low > 0 or one.is_worse:
            means = one.describe().partition(",")[0]
            parts.append(f"{one.name} {'fell' if one.is_worse else 'rose'}, {means}")
        else:
            verdict = "no clear change in" if one.is_measured else "too few scores of"
            groups.setdefault(verdict, []).append(one.name)
    return "; ".join([*parts, *(f"{verdict} {', '.join(names)}" for verdict, names in groups.items())])
