"""Plan and carry out `nextscale clean`."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from nextscale.assets.home.images.moving import compact_images, prune_images
from nextscale.assets.home.images.references import MIN_USED
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import MANIFEST, read_manifest
from nextscale.pipelines.workspace.cleanup import disk_usage, image_usage
from nextscale.pipelines.workspace.cleanup.disk_usage import Usage
from nextscale.pipelines.workspace.cleanup.image_usage import ImageUsage
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.current import find_chosen_model
from nextscale.pipelines.workspace.models.experiments import find_winners
from nextscale.pipelines.workspace.models.labels import remove_labels
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.stored_model import StoredModel


@dataclass(frozen=True)
class CleaningPlan:
    """A home's models and sizes, and the changes that `clean` would make."""

    home: str
    min_used: float
    models: list[StoredModel]
    usage: Usage
    images: ImageUsage
    folders: list[str]
    pruning: tuple[list[str], list[str]]
    """The outputs to prune, and the outputs whose images stay."""
    unfinished: str | None
    """The name of an unfinished output whose job may be running. If it is set, no image is removed."""

    def measure_freed(self, folders: Collection[str]) -> int:
        """Return the bytes that removing some of the `folders` frees."""
        return self.usage.of(folders) - sum(self.images.retained[one] for one in folders)

    @property
    def freed(self) -> int:
        """The bytes that the whole plan frees."""
        return self.measure_freed(self.folders) + (0 if self.unfinished else self.images.freed_elsewhere)

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to remove or to prune."""
        return not (self.folders or self.freed or self.pruning[0])

    def apply(self) -> None:
        """Remove, prune and rewrite the files. The caller must have held `lock_images` since the planning."""
        disk_usage.remove_outputs(self.home, self.folders)
        remove_labels(self.home, self.folders)
        if self.pruning[0]:
            prune_images(self.home, *self.pruning)
        if not self.unfinished:
            compact_images(self.home, self.min_used)
            _trim_file_versions(self.home)


def _trim_file_versions(home: str) -> None:
    """Delete the cached file stamps whose tables of measures are gone; see `curate/unchanged.py`."""
    kept = set[str]()
    for source in SOURCE_SPECS.values():
        for file in storage.list_files(storage.join(home, "curated", source.measuring_stage)):
            if file.uri.endswith(f"/{MANIFEST}"):
                with suppress(UserError):
                    kept |= {
                        f"{one.sha256[:32]}.json" for one in read_manifest(file.uri.rpartition("/")[0]).files
                    }
    for file in storage.list_files(storage.join(home, "cache/versions-1")):
        if file.uri.rpartition("/")[2] not in kept:
            storage.remove(file.uri)


def plan_cleaning(
    workspace: Workspace,
    named: Sequence[StoredModel],
    *,
    stale: bool,
    checkpoints: bool,
    prune: bool,
    compact: bool,
) -> CleaningPlan:
    """Plan the removal of the `named` models and of everything unneeded.

    The flags are the options of `nextscale clean`; `prune` is `--prune-images`.

    Raises:
        UserError: a named model is needed, or the images in use are unknown.
    """
    min_used = 1 if compact else MIN_USED
    found, usage = stored_models(workspace), disk_usage.usage_of(workspace.home)
    unwanted = {one.place.folder for one in found} - find_winners(workspace.home, found) if stale else set()
    if chosen := find_chosen_model(found):
        unwanted.discard(chosen.place.folder)
    unwanted |= {one.place.folder for one in named}
    unwanted -= {one.place.folder for one in found if one.label.pinned}
    folders = disk_usage.find_removable(workspace, usage, found, unwanted, checkpoints)
    if needed := next((one for one in named if one.place.folder not in folders), None):
        what = (
            "the home's recipe uses it" if needed.stored.is_current else "a variant or another model needs it"
        )
        raise UserError(what, needed.name, "Leave it out; `nextscale trace` shows what starts from it")
    if unfinished := image_usage.find_unfinished_user(workspace):
        # The job and the stages after it also reuse the scores and tokens of the earlier outputs.
        reused = tuple(f"{workspace.home}/{area}/" for area in ("curated", "tokens"))
        folders = [one for one in folders if not one.startswith(reused)]
    pruning = image_usage.plan_pruning(workspace, found, folders) if prune and not unfinished else ([], [])
    images = image_usage.measure_images(workspace.home, folders, pruning[0], min_used)
    return CleaningPlan(workspace.home, min_used, found, usage, images, folders, pruning, unfinished)
