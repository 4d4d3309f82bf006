"""This module decides whether a job shares images, and chooses the outputs in which it looks for them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from nextscale.assets.checks import DOCUMENTS
from nextscale.assets.home.earlier_outputs import (
    follows_updated_drop,
    list_nearby_partitions,
    list_other_outputs,
)
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import Sharing
from nextscale.infra.outputs.manifest import FileEntry
from nextscale.jobs.common.formats.tar_index import find_home

_MAX_DROP_DISTANCE = 256
_MAX_DOCUMENTS = 4_000_000
"""The number of earlier documents after which no further drop is searched. A job reads all their indexes."""


def writes_documents(asset: JobAsset) -> bool:
    """Return whether an asset's outputs have tars of curated documents."""
    return bool(asset.tokens) or DOCUMENTS in asset.checks


def plan_sharing(place: Place, project: Project) -> Sharing | None:
    """Return the stored images that an output may refer to, or None if it does not share any."""
    asset, setting = place.asset, project.recipe.share_images
    if not (writes_documents(asset) and asset.has_images and setting is not False):
        return None
    keys = (
        [asset.corrects] if asset.corrects else [key for key in asset.inputs if not key.endswith("/fetched")]
    )
    inputs = [one for key in keys for one in place.upstream.get(key, ()) if _list_tars(project, one)]
    folders = (*inputs, *(() if _is_first_run(place, project, inputs) else _iter_earlier(place, project)))
    own = tuple(one for one in folders if find_home(f"{one}/data/") == project.home)
    return Sharing(folders=own, is_forced=setting == "always")


def _is_first_run(place: Place, project: Project, inputs: Sequence[str]) -> bool:
    """Return whether the stage has no earlier output, in this drop or another, whose images it could use."""
    own, *neighbours = (place.asset.folder(project.home, one, "") for one in list_nearby_partitions(place, 1))
    if place.asset.corrects or list_other_outputs(own, place):
        return False
    before = list_other_outputs(neighbours[0], place) if neighbours else []
    # A stage that takes its images from its inputs has shared tars in a first run too.
    is_shared = not inputs and any(not tar.sha256 for one in before for tar in _list_tars(project, one))
    return not (is_shared or follows_updated_drop(place, project))


def _iter_earlier(place: Place, project: Project) -> Iterator[str]:
    """Yield the stage's earlier outputs with any settings, from the nearest drop to the farthest."""
    existing, documents = set(storage.list_folders(storage.join(project.home, place.asset.area))), 0
    for partition in list_nearby_partitions(place, _MAX_DROP_DISTANCE):
        if documents < _MAX_DOCUMENTS and (partition is None or partition in existing):
            found = list_other_outputs(place.asset.folder(project.home, partition, ""), place)
            # The oldest output has the images that a stricter filter has rejected since.
            for folder in dict.fromkeys(found[:2] + found[-1:] * (partition == place.partition)):
                if tars := _list_tars(project, folder):
                    documents += sum(tar.rows for tar in tars)
                    yield folder


def _list_tars(project: Project, folder: str) -> list[FileEntry]:
    try:
        manifest = project.find_manifest(folder)
    except UserError:  # An earlier output's damaged manifest must not stop a run.
        return []
    return [file for file in manifest.files if file.path.endswith(".tar")] if manifest else []
