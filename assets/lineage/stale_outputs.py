"""This module builds lineage views that also include the stale outputs of earlier recipes."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.history.stored import StoredOutput
from nextscale.assets.home.project import Project
from nextscale.assets.lineage.home import LineageOutputs, input_folders


def home_with_stale_outputs(stored: Sequence[StoredOutput], project: Project) -> LineageOutputs:
    """Collect the outputs of current and earlier recipes for lineage queries to search.

    This includes all finished outputs, and unfinished trainings that have a checkpoint.
    """
    return LineageOutputs(
        [one.place for one in stored if one.place.manifest or one.place.asset.group == "training"],
        project.recipe.sources.given(),
        stale={one.place.folder: one.recipe for one in stored if not one.is_current},
        old_sources=project.adopted.sources.given() if project.adopted else {},
        models=lambda folder: origin.models if (origin := find_origin(project, folder)) else {},
        plugins=lambda folder: origin.plugins if (origin := find_origin(project, folder)) else (),
    )


def without_unused_stale_outputs(home: LineageOutputs) -> LineageOutputs:
    """Return the lineage view without the stale outputs that no model was trained on.

    This removes, for example, the outputs of thresholds that were only tried. Evaluations are always kept.
    """
    wanted = {place.folder for place in home.made("training")}
    for place in reversed(home.places):
        if place.folder in wanted:
            wanted.update(input_folders(place))
    wanted.update(place.folder for place in home.places if place.folder not in home.stale)
    wanted.update(place.folder for place in home.made("evaluation"))
    return replace(home, places=[place for place in home.places if place.folder in wanted])
