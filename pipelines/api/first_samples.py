"""For the fitted recipes: make samples before all that they do not need, and say when they will come."""

from __future__ import annotations

import sys
from collections.abc import Collection, Sequence

from nextscale.assets.graph import select
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.plan import StageResult
from nextscale.infra.manifest import Output
from nextscale.pipelines.api.suggested_commands import command, shortened
from nextscale.pipelines.workspace.fit import FITTED
from nextscale.pipelines.workspace.fit_photos import PHOTOS, what_it_can_learn
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.work_estimate import duration, seconds_of


def first_samples(workspace: Workspace, chosen: Sequence[JobAsset], left: Collection[str]) -> str | None:
    """The key of the first asset with samples, if a run has to make it and the recipe is a fitted one."""
    key = next((asset.key for asset in chosen if asset.key.endswith("/fixed_prompts")), None)
    return key if workspace.recipe.name in FITTED and key in left else None


def in_turn(chosen: list[JobAsset], key: str) -> list[str]:
    """Selections that divide some assets: the samples under `key`, the other evaluations, then the rest."""
    evaluations = ",".join(f"+{asset.key}" for asset in chosen if asset.group == "evaluation")
    seen: set[str] = set()
    parts = []
    for selection in (f"+{key}", evaluations, None):
        keys = [asset.key for asset in select(chosen, selection) if asset.key not in seen]
        seen.update(keys)
        parts += [",".join(keys)] if keys else []
    return parts


def print_forecast(workspace: Workspace, chosen: list[JobAsset], left: Collection[str], key: str) -> None:
    """Print to stderr how long `nextscale plan` expects the samples under `key`, and all, to take."""
    if workspace.recipe.name == PHOTOS and (line := what_it_can_learn(workspace.recipe)):
        print(line, file=sys.stderr, flush=True)
    if (seconds := seconds_of(workspace, left)) is None:
        return
    first = sum(seconds.get(asset.key, 0) for asset in select(chosen, f"+{key}"))
    times = f"first samples in about {duration(first)}, everything in about {duration(sum(seconds.values()))}"
    print(f"estimate: {times}, if the machine is otherwise idle", file=sys.stderr, flush=True)


def print_samples(workspace: Workspace, result: StageResult) -> None:
    """Print to stderr where the finished samples are, and how to get better ones."""
    stage, home = result.asset.split("/")[1], workspace.home
    grid = shortened(sample_grid_of(result.folder) or result.folder)
    lines = [f"first samples: {grid}", f"web UI: {command(home, 'up')}"]
    if steps := workspace.recipe.training(stage).steps:
        longer = command(home, "continue", "--stage", stage, "--steps", str(3 * steps))
        lines.append(f"to train longer afterwards: {longer}")
    print("\n".join(lines), file=sys.stderr, flush=True)


def sample_grid_of(folder: str) -> str | None:
    """The URI of the first grid of samples in an output of `fixed_prompts`."""
    return next((uri for name, uri in Output(folder).pictures().items() if name.startswith("samples")), None)
