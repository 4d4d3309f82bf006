"""The ways in which legacy outputs are treated differently from others.

In a home without legacy outputs, no function here has any effect.
"""

from __future__ import annotations

from nextscale.assets.compat.first_release import VERSION
from nextscale.assets.compat.first_release.adoption import mark_rebuilt
from nextscale.assets.compat.first_release.fingerprints import LATER_STAGE
from nextscale.assets.home.dagster_records import CHECKS_TAG, Record
from nextscale.assets.home.history.recipes import recipe_id
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.jobs.recipe import Recipe


def is_legacy_version(version: str) -> bool:
    """Return whether the job version of an output marks it as a legacy output."""
    return version == VERSION


def is_stand_in(place: Place) -> bool:
    """Return whether an output only borrows the folder of its input, because the home predates its stage.

    Code that lists or records folders must skip a stand-in, or it would attribute the folder to two assets.
    """
    return place.older == VERSION and place.asset.key == LATER_STAGE


def can_be_checked(place: Place) -> bool:
    """Return whether the current checks can read all files of an output."""
    return place.older != VERSION


def is_exempt_from_checks(place: Place, last: Record | None) -> bool:
    """Return whether an output is accepted without checks: they cannot read it, and none has failed on it.

    Args:
        place: a finished output.
        last: the latest materialization of its asset and partition.
    """
    tags = last.tags if last else {}
    has_failed = (tags.get("dagster/data_version"), tags.get(CHECKS_TAG)) == (place.content, "failed")
    return not can_be_checked(place) and not has_failed


def retire_legacy_outputs(project: Project, key: str) -> None:
    """If the user asked to rebuild an asset, keep later runs from going back to its legacy outputs."""
    if project.old_home and key in project.rebuild:
        mark_rebuilt(project.home, key)


def find_legacy_output(project: Project, folder: str) -> tuple[Place, Recipe] | None:
    """Return the legacy output in a folder with the recipe that built it, or None if there is none."""
    old = project.old_home
    if old is None or folder not in old.keys:
        return None
    key, partition = old.keys[folder]
    upstream = old.outputs[key, partition].upstream
    return Place(old.assets[key], partition, folder, "", upstream, older=VERSION), old.recipe


def find_legacy_recipe(project: Project, wanted_id: str) -> Recipe | None:
    """Return the legacy recipe if it has this id, or else None. The history of recipes may lack it."""
    old = project.old_home
    return old.recipe if old and wanted_id == recipe_id(old.recipe) else None
