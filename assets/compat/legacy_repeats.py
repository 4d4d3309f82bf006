"""This module recognises a training or model queries that would only repeat an output of release 0.1.0."""

from __future__ import annotations

from nextscale.assets.compat.first_release import VERSION
from nextscale.assets.compat.first_release.adoption import read_rebuilt
from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.origins import Origin, find_origin
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.selection import select
from nextscale.infra.files import storage


def explain_legacy_repeat(project: Project, asset: JobAsset, then: Origin | None, now: Origin) -> str:
    """Return "nextscale 0.1.0 made it" if a job would only repeat an output of that release, or else "".

    Args:
        project: the home and its recipe.
        asset: the asset whose job is about to run.
        then: the provenance of the asset's output from release 0.1.0, or None if none was recorded.
        now: the provenance of the output that the job would write.
    """
    is_repeat = _has_legacy_settings(project, asset) and not (then and _has_forgotten(project, then, now))
    return f"nextscale {VERSION} made it" if is_repeat else ""


def _has_legacy_settings(project: Project, asset: JobAsset) -> bool:
    """Return whether an asset and all its upstream assets still have the settings of the 0.1.0 recipe.

    The result is False if the user has ever asked to rebuild the asset.
    """
    old = project.old_home
    if old is None or asset.key in read_rebuilt(project.home):
        return False
    return all(
        one.key in old.assets
        and old.assets[one.key].code_version(old.recipe) == one.code_version(project.recipe)
        for one in select(job_assets(project.recipe), f"+{asset.key}")
    )


def _has_forgotten(project: Project, then: Origin, now: Origin) -> bool:
    """Return whether two trainings' packs excluded different forgotten documents.

    The recipes do not show this difference, so the packs' recorded settings are compared.
    """
    key = now.asset.replace("training/", "packs/", 1)
    packs = [storage.join(project.home, folder) for one in (then, now) for folder in one.inputs.get(key, ())]
    origins = filter(None, (find_origin(project, folder) for folder in packs))
    return len({tuple(origin.settings["forgotten"]) for origin in origins}) > 1
