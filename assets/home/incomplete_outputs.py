"""This module detects and reopens outputs that are usable but incomplete.

An output is incomplete if a model was unavailable to its job, or if source files changed while the job ran.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import UNAVAILABLE, Manifest


def is_incomplete(manifest: Manifest | None) -> bool:
    """Return whether an output is incomplete, because a model was unavailable or source files changed.

    A run should then start the job again. Only the job can tell whether its machine has the model by now.
    """
    return manifest is not None and any(map(manifest.metadata.get, (UNAVAILABLE, SOURCE_CHANGED)))


def reopen(place: Place, project: Project) -> Place:
    """Mark a finished output as unfinished by deleting its manifest, and return a fresh copy of its `Place`.

    The job then resumes with the work units that have no receipt. If source files changed, all units are
    repeated, because a record that has reappeared may shift the other records.

    The caller must hold the output's lock. If another process has reopened or completed the output since
    `place` was read, nothing is deleted.
    """
    project.forget_manifest(place.folder)
    place = replace(place, find=project.find_manifest)
    if place.manifest is None or not is_incomplete(place.manifest):
        return place
    is_from_changed_files = SOURCE_CHANGED in place.manifest.metadata
    # Remove the receipts before the manifest. Otherwise a kill in between would let the job resume from them.
    if is_from_changed_files:
        storage.remove(storage.join(place.folder, "units"))
    project.remove_manifest(place.folder)
    if is_from_changed_files:
        storage.remove(storage.join(place.folder, "data"))
    storage.remove(storage.join(place.folder, "pictures"))
    return replace(place)  # The copy has not cached the removed manifest.
