"""This module detects and reopens outputs that are usable but incomplete.

An output is incomplete if a model was unavailable to its job, or if source files changed while the job ran.
An output whose images are lost is reopened in the same way.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.home.images.moving import SUMMARY, lock_images, release_outputs
from nextscale.assets.home.images.restoring import find_unreadable_tars
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import UNAVAILABLE, Manifest, Output
from nextscale.jobs.common.formats.known_images import read_indexes


def is_incomplete(manifest: Manifest | None) -> bool:
    """Return whether an output is incomplete, because a model was unavailable or source files changed.

    A run should then start the job again. Only the job can tell whether its machine has the model by now.
    """
    return manifest is not None and any(map(manifest.metadata.get, (UNAVAILABLE, SOURCE_CHANGED)))


def reopen(place: Place, project: Project) -> Place:
    """Mark a finished output as unfinished by deleting its manifest, and return a fresh copy of its `Place`.

    The job then resumes with the work units that have no receipt, or whose images are lost. If source files
    changed, all units are repeated, because a record that has reappeared may shift the other records.

    The caller must hold the output's lock. If another process has reopened or completed the output since
    `place` was read, nothing is deleted.
    """
    project.forget_manifest(place.folder)
    place = replace(place, find=project.find_manifest)
    unreadable, output = find_unreadable_tars(place), Output(place.folder)
    if place.manifest is None or not (unreadable or is_incomplete(place.manifest)):
        return place
    for receipt in output.receipts().values() if unreadable else ():
        if any(file.path in unreadable for file in receipt.files):
            output.forget_unit(receipt.unit)
    storage.remove(storage.join(place.folder, SUMMARY))
    is_from_changed_files = SOURCE_CHANGED in place.manifest.metadata
    # Remove the receipts before the manifest. Otherwise a kill in between would let the job resume from them.
    if is_from_changed_files or _will_be_shared(place):
        with lock_images(project.home):
            # The source may be gone by now, so the job's earlier attempt may have the last copy of an image.
            release_outputs(project.home, [place.folder], keep_unused=is_from_changed_files)
    if is_from_changed_files:
        storage.remove(storage.join(place.folder, "units"))
    project.remove_manifest(place.folder)
    if is_from_changed_files:
        storage.remove(storage.join(place.folder, "data"))
    storage.remove(storage.join(place.folder, "pictures"))
    return replace(place)  # The copy has not cached the removed manifest.


def _will_be_shared(place: Place) -> bool:
    """Return whether the job may find a shared tar in a finished output, and so move its whole tars away."""
    assert place.manifest is not None
    tars = (storage.join(place.folder, path) for path in place.manifest.paths(".tar"))
    absent = [one for one in tars if not storage.exists(one)]
    return sum(one.uri in one.tars for one in read_indexes(absent, skip_damaged=True)) < len(absent)
