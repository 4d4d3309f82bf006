"""List the assets that an action will build. A run and every preview of an action ask this module."""

from __future__ import annotations

from collections.abc import Collection

from nextscale.assets.graph import job_assets
from nextscale.assets.home.incomplete_outputs import is_incomplete
from nextscale.assets.home.project import Project
from nextscale.assets.planner.status import StageStatus
from nextscale.assets.selection import select
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace


def list_assets_to_build(
    workspace: Workspace,
    selection: str | None = None,
    changed: Collection[str] = (),
    recipe: Recipe | None = None,
) -> list[str]:
    """Return the keys of the assets that `nextscale run --select SELECTION` would build, upstream first.

    Source files are not listed again, so their changes count from the next listing. A finished output
    needs no build, even if its checks have yet to run.

    Args:
        selection: the selected assets, to which their inputs are added. Default: all assets.
        changed: further assets that the action will make stale, for example by applying corrections.
        recipe: the recipe whose assets are selected, if the action adds assets. Default: the workspace's.
    """
    project = workspace.project()
    left = {one.asset for one in workspace.statuses() if not is_finished(project, one)}
    needed = select(job_assets(recipe or workspace.recipe), selection, upstream=True)
    return [one.key for one in needed if one.key in left or one.key in changed]


def is_finished(project: Project, output: StageStatus) -> bool:
    """Return whether a run reuses an output, because its job has ended with nothing left to do."""
    manifest = project.find_manifest(output.folder) if output.folder else None
    return manifest is not None and not is_incomplete(manifest)
