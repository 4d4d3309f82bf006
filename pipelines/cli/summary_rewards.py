"""Describe, for a run's summary, how GRPO changed each reward on fresh seeds."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from nextscale.assets.train.reward_changes import describe_variety, read_changes
from nextscale.infra.outputs.manifest import Output, read_manifest
from nextscale.jobs.reinforce.settings import COMPARISON
from nextscale.jobs.train.so_far import name_of
from nextscale.pipelines.api.suggested_commands import command, shorten_path

if TYPE_CHECKING:
    from nextscale.pipelines.api.build import RunResult


def reward_lines(made: RunResult, prompt: str) -> Iterator[str]:
    """Yield a line for each reward before and after GRPO, or nothing if the run has not compared them.

    If a reward got clearly worse, further lines say so, and give the command that generates `prompt` with the
    earlier model.
    """
    folders, section = {one.asset: one.folder for one in made.outputs}, made.recipe.reinforcement
    if COMPARISON not in folders or section is None or section.compare is None:
        return
    manifest = read_manifest(folders[COMPARISON])
    changes = read_changes(manifest)
    yield f"before → after GRPO, on {section.compare.samples:,} fresh seeds:"
    for one in changes:
        name = f"reward {one.name}" if one.weight else f"judge {one.name} (not optimised)"
        scored = f"; only {one.pairs:,} pairs have scores" if 1 < one.pairs < section.compare.samples else ""
        yield f"  {name}: {one.describe()}{scored}"
    yield from (f"  {line}" for line in describe_variety(manifest))
    yield from (f"  images: {shorten_path(uri)}" for uri in Output(folders[COMPARISON]).pictures().values())
    worse = [one for one in changes if one.is_worse]
    for one in worse:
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
    generate = command(made.home, "generate", prompt, *option, "-o", "out.png")
    yield f"  The model before GRPO is {earlier}. To use it: {generate}"
