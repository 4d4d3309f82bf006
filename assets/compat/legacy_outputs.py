"""This module handles the special cases for legacy outputs, which release 0.1.0 built.

In a home without legacy outputs, no function here has any effect.
"""

from __future__ import annotations

from nextscale.assets.compat.first_release import VERSION
from nextscale.assets.compat.first_release.adoption import mark_rebuilt
from nextscale.assets.compat.first_release.fingerprints import LATER_STAGE
from nextscale.assets.home.dagster_records import CHECKS_TAG, MaterializationRecord
from nextscale.assets.home.history.recipes import recipe_id
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.jobs.common.recipe import Recipe


def is_legacy_version(version: str) -> bool:
    """Return whether an output's job version marks it as a legacy output, built by release 0.1.0."""
    return version == VERSION


def is_stand_in(place: Place) -> bool:
    """Return whether an output only borrows its input's folder, because release 0.1.0 lacked its stage.

    Code that lists or records folders must skip such a stand-in, or it would attribute the folder to two
    assets.
    """
    return place.older == VERSION and place.asset.key == LATER_STAGE


def can_be_checked(place: Place) -> bool:
    """Return whether the current checks can read an output's files, which is false for legacy outputs."""
    return place.older != VERSION


def is_exempt_from_checks(place: Place, last: MaterializationRecord | None) -> bool:
    """Return whether an output is accepted without running its checks.

    This applies to a legacy output, which the current checks cannot read, unless a check has failed on it.

    Args:
        place: a finished output.
        last: the latest materialisation of its asset and partition.
    """
    tags = last.tags if last else {}
    has_failed = (tags.get("dagster/data_version"), tags.get(CHECKS_TAG)) == (place.content, "failed")
    return not can_be_checked(place) and not has_failed


def retire_legacy_outputs(project: Project, key: str) -> None:
    """Stop later runs from using an asset's legacy outputs, if the user asked to rebuild that asset."""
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
    """Return the home's legacy recipe if it has this id, or else None. The recipe history may lack it."""
    old = project.old_home
    return old.recipe if old and wanted_id == recipe_id(old.recipe) else None
