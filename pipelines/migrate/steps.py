"""List the steps that take a home from each format to the next. Their writes are held in memory."""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from nextscale.assets.home import home_file
from nextscale.assets.home.dagster_records import drops_of_home
from nextscale.assets.home.history.origins import remember
from nextscale.assets.home.locate import all_places
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import FAMILIES, Drops
from nextscale.infra.files import storage
from nextscale.pipelines.migrate.corrections import complete_corrections
from nextscale.pipelines.migrate.first_release import adopt_first_outputs
from nextscale.pipelines.migrate.stored_recipes import convert_stored_recipes
from nextscale.pipelines.migrate.unsafe_defaults import replace_unsafe_defaults
from nextscale.pipelines.workspace.run_request import RunRequest, select_stage, store_request

_MAX_SAFE_PARAMETERS = 500_000_000
"""The number of trained parameters above which release 0.1.1 could skip some packs of each step."""


def run_steps(home: str) -> tuple[int, list[str]]:
    """Write the files that bring a home to the current format. Return its old format and any warnings."""
    found, warnings = home_file.find_home_file(home), list[str]()
    before = found.format if found else 1
    if found is None:
        found, warnings = _leave_first_format(home)
    found = replace_unsafe_defaults(home, found, before).model_copy(update={"format": home_file.FORMAT})
    storage.publish_bytes(storage.join(home, home_file.FILE), home_file.format_home_file(found))
    return before, warnings


def _leave_first_format(home: str) -> tuple[home_file.HomeFile, list[str]]:
    """Migrate a home of any release from 0.1.0 to 0.8.0."""
    stored = convert_stored_recipes(home)
    complete_corrections(home)
    if stored.first:
        adopt_first_outputs(home, *stored.first)
    if stored.current is None:
        return stored.file, []
    project = Project(stored.current, home)
    drops = drops_of_home(project, {family: [] for family in FAMILIES})
    remember(project, drops)
    _convert_experiment_marks(project)
    return stored.file, list(_warn_of_lost_packs(project, drops))


def _convert_experiment_marks(project: Project) -> None:
    """Store a trial's request for each empty file with which releases 0.5.0 to 0.8.0 marked an experiment."""
    for file in storage.list_files(storage.join(project.home, "recipes/experiments")):
        stage, fingerprint = file.uri.split("/")[-2:]
        selection = select_stage(project.recipe, stage) or f"training/{stage}"
        store_request(project.home, f"{stage}/{fingerprint}", RunRequest(select=selection, adopts="never"))


def _warn_of_lost_packs(project: Project, drops: Drops) -> Iterator[str]:
    """Yield a warning for each stage that release 0.1.1 trained on only some packs of each step."""
    affected = {
        f"training/{name}"
        for name, stage in project.recipe.stages.items()
        if stage.offload_optimizer and stage.zero_stage > 1 and stage.packs_per_step > stage.workers
    }
    for place in all_places(project, drops) if affected else ():
        metadata = place.manifest.metadata if place.asset.key in affected and place.manifest else {}
        is_large = metadata.get("trained_parameters", 0) > _MAX_SAFE_PARAMETERS
        if is_large and "learnt_from_all_packs" not in metadata:
            yield (
                f"release 0.1.1 trained {place.asset.key} on only some packs of each step. "
                f"To train it again, move {posixpath.dirname(place.folder)} elsewhere"
            )
