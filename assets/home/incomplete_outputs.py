"""Outputs that were finished without a model that could not be had. They are usable, but not final."""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra import storage
from nextscale.infra.manifest import UNAVAILABLE, Manifest


def has_gaps(manifest: Manifest | None) -> bool:
    """Whether a run should try the job again. Only the job can tell if its machine has the model by now."""
    return manifest is not None and bool(manifest.metadata.get(UNAVAILABLE))


def reopen(place: Place, project: Project) -> Place:
    """The same place, unfinished: its job resumes with the units that have no receipt."""
    project.remove_manifest(place.folder)
    storage.remove(storage.join(place.folder, "pictures"))
    return replace(place)  # a copy, which has not looked for its manifest yet
