"""Plan and carry out `nextscale clean`."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass

from nextscale.assets.home.history.origins import record_current_inputs
from nextscale.assets.home.images.dropping import compact_images, prune_images
from nextscale.assets.home.images.moving import find_partly_shared, share_outputs
from nextscale.assets.home.images.references import MIN_USED, list_image_files
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.infra.outputs.manifest import MANIFEST, read_manifest
from nextscale.pipelines.workspace.cleanup import disk_usage, image_usage
from nextscale.pipelines.workspace.cleanup.disk_usage import Usage
from nextscale.pipelines.workspace.cleanup.image_usage import ImageUsage
from nextscale.pipelines.workspace.cleanup.needs import Needs
from nextscale.pipelines.workspace.cleanup.record_tables import list_unused_tables
from nextscale.pipelines.workspace.cleanup.removal import remove_outputs
from nextscale.pipelines.workspace.cleanup.source_access import UnreadableSource
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.current import find_chosen_model
from nextscale.pipelines.workspace.models.experiments import find_winners
from nextscale.pipelines.workspace.models.labels import remove_labels
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.stored_model import StoredModel


@dataclass(frozen=True)
class CleaningPlan:
    """A home's models and sizes, and the changes that `clean` would make."""

    project: Project
    min_used: float
    models: list[StoredModel]
    usage: Usage
    images: ImageUsage
    folders: list[str]
    pruning: tuple[list[str], list[str]]
    """The outputs to prune, and the outputs whose images stay."""
    unfinished: str | None
    """The name of an unfinished output whose job may be running. If it is set, no image is removed."""
    unreadable: Sequence[UnreadableSource]
    """The sources whose last copies stay. If there is one, no unused shared image is removed."""
    last_copies: frozenset[str]
    """The outputs that are neither removed nor pruned, only because they have last copies."""
    replaced: tuple[list[Place], set[str]]
    """The current outputs whose provenance names replaced inputs, and the folders of these inputs."""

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

    def apply(self) -> DiskFullError | None:
        """Remove, prune and rewrite the files. The caller must have held `lock_images` since the planning.

        Returns:
            The error that has left some shared tars as they were, if the disk has no room to rewrite them.
        """
        home, (outdated, replaced) = self.project.home, self.replaced
        # These outputs map the records' names to their checksums. They go after the images, so that a purge
        # can still find an image by its name if this command is killed.
        stages = tuple(f"{home}/curated/{one.measuring_stage}/" for one in SOURCE_SPECS.values())
        measures = [one for one in self.folders if one.startswith(stages)]
        others = [one for one in self.folders if not one.startswith(stages)]
        remove_outputs(home, [one for one in others if one not in replaced])
        remove_labels(home, self.folders)
        if self.pruning[0]:
            prune_images(home, *self.pruning)
        failure = self._rewrite_tars()
        if failure:  # The disk is full, so the measures go early, although a kill would then lose the names.
            remove_outputs(home, [one for one in measures if one not in replaced])
        for place in outdated:
            record_current_inputs(self.project, place)
        if rest := [one for one in others if one in replaced]:
            remove_outputs(home, rest)
        if rest or failure:
            failure = self._rewrite_tars()
        remove_outputs(home, measures)
        if not self.unfinished:
            _trim_file_versions(home)
        return failure

    def _rewrite_tars(self) -> DiskFullError | None:
        """Drop the unused shared images, and share the remaining tars of partly shared outputs."""
        home = self.project.home
        try:
            if not (self.unfinished or self.unreadable):
                compact_images(home, self.min_used)
            if not self.unfinished:
                share_outputs(home, find_partly_shared(home))
        except DiskFullError as error:
            return error
        return None


def _trim_file_versions(home: str) -> None:
    """Delete the indexes of records whose tables of measures are gone; see `curate/unchanged.py`."""
    kept = set[str]()
    for source in SOURCE_SPECS.values():
        for file in storage.list_files(storage.join(home, "curated", source.measuring_stage)):
            if file.uri.endswith(f"/{MANIFEST}"):
                with suppress(UserError):
                    kept |= {
                        f"{one.sha256[:32]}.json" for one in read_manifest(file.uri.rpartition("/")[0]).files
                    }
    for file in storage.list_files(storage.join(home, "cache/versions-2")):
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
    given_up: Collection[str] = (),
) -> CleaningPlan:
    """Plan the removal of the `named` models and of everything unneeded.

    The flags are the options of `nextscale clean`; `prune` is `--prune-images`, and `given_up` has the
    sources of `--delete-last-copies`.

    Raises:
        UserError: a named model is needed, a named source is unknown, or the images in use are unknown.
    """
    min_used = 1 if compact else MIN_USED
    found, usage = stored_models(workspace), disk_usage.usage_of(workspace.home)
    unwanted = {one.place.folder for one in found} - find_winners(workspace.home, found) if stale else set()
    if chosen := find_chosen_model(found):
        unwanted.discard(chosen.place.folder)
    unwanted |= {one.place.folder for one in named}
    unwanted -= {one.place.folder for one in found if one.label.pinned}
    needs = Needs(workspace, [one for one in found if one.place.folder not in unwanted], given_up)
    tables = {one for one in usage.outputs if "/cache/records-1/" in one} - {*list_unused_tables(workspace)}
    folders = [one for one in needs.find_removable(usage.outputs) if one not in tables]
    if needed := next((one for one in named if one.place.folder not in folders), None):
        what = (
            "the home's recipe uses it" if needed.stored.is_current else "a variant or another model needs it"
        )
        raise UserError(what, needed.name, "Leave it out; `nextscale trace` shows what starts from it")
    if unfinished := image_usage.find_unfinished_user(workspace):
        # The job and the stages after it also reuse the scores and tokens of the earlier outputs.
        reused = tuple(f"{workspace.home}/{area}/" for area in ("curated", "tokens"))
        folders = [one for one in folders if not one.startswith(reused)]
    stale_outputs, whole = needs.find_prunable(folders) if prune and not unfinished else ([], [])
    held = needs.find_last_copies([*folders, *stale_outputs])
    folders, stale_outputs = (
        [one for one in some if one not in held.outputs] for some in (folders, stale_outputs)
    )
    if checkpoints:
        folders += needs.find_removable_checkpoints(usage.checkpoints, set(folders))
    unreadable = sorted(
        {*held.sources, *(needs.find_unreadable_sources() if list_image_files(workspace.home) else ())}
    )
    images = image_usage.measure_images(workspace.home, folders, stale_outputs, 0 if unreadable else min_used)
    return CleaningPlan(
        project=workspace.project(),
        min_used=min_used,
        models=found,
        usage=usage,
        images=images,
        folders=folders,
        pruning=(stale_outputs, whole),
        unfinished=unfinished,
        unreadable=unreadable,
        last_copies=held.outputs,
        replaced=needs.find_replaced_inputs() if folders else ([], set()),
    )
