"""Outputs that are usable but not final: a model could not be had, or source files changed during the run."""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra import storage
from nextscale.infra.catalogue import SOURCE_CHANGED
from nextscale.infra.manifest import UNAVAILABLE, Manifest


def has_gaps(manifest: Manifest | None) -> bool:
    """Whether a run should try the job again. Only the job can tell if its machine has the model by now."""
    return manifest is not None and any(map(manifest.metadata.get, (UNAVAILABLE, SOURCE_CHANGED)))


def reopen(place: Place, project: Project) -> Place:
    """The same place, unfinished: its job resumes with the units that have no receipt.

    If source files changed, all units are repeated, because a record that is back may shift the others.
    """
    is_from_changed_files = place.manifest is not None and SOURCE_CHANGED in place.manifest.metadata
    if is_from_changed_files:  # before the manifest, or a kill would leave the receipts to be resumed
        storage.remove(storage.join(place.folder, "units"))
    project.remove_manifest(place.folder)
    if is_from_changed_files:
        storage.remove(storage.join(place.folder, "data"))
    storage.remove(storage.join(place.folder, "pictures"))
    return replace(place)  # a copy, which has not looked for its manifest yet
