"""Erase the data of forgotten (taken down) records from a home's outputs and from Dagster's history.

`purge_home` erases, and `check_purge` then searches the home again.
"""

from __future__ import annotations

import re
import sqlite3
from collections.abc import Collection, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import dagster as dg

from nextscale.assets.home.forgotten import add_forgotten
from nextscale.assets.home.forgotten_checksums import add_checksums
from nextscale.assets.home.forgotten_images import update_signatures
from nextscale.assets.home.frozen_outputs import unfreeze
from nextscale.assets.home.images.dropping import compact_images, erase_unused_images
from nextscale.assets.home.images.moving import find_partly_shared, lock_images, share_outputs
from nextscale.assets.lineage.by_content import (
    Takedowns,
    find_unlisted,
    iter_curated_tars,
    list_shown_images,
    list_stored_frames,
)
from nextscale.assets.lineage.forget import add_checkpoints
from nextscale.assets.lineage.purge import find_unfinished, purge
from nextscale.assets.lineage.remaining_copies import find_remaining_copies
from nextscale.assets.lineage.stale_outputs import home_with_stale_outputs
from nextscale.assets.lineage.trace import RecordTrace
from nextscale.infra.errors import UserError
from nextscale.infra.families import families_with_records
from nextscale.infra.files import storage
from nextscale.infra.files.object_versions import OldVersion, delete_versions, list_old_versions
from nextscale.infra.files.walk import walk
from nextscale.jobs.common.formats.tar_index import IMAGES, DamagedTarError, Member
from nextscale.jobs.common.formats.tar_reader import read_stored
from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.survey.tree import HOME_AREAS
from nextscale.pipelines.workspace.cleanup.disk_usage import require_idle
from nextscale.pipelines.workspace.cleanup.needs import Needs
from nextscale.pipelines.workspace.cleanup.record_tables import list_unused_tables
from nextscale.pipelines.workspace.cleanup.removal import remove_outputs
from nextscale.pipelines.workspace.cleanup.source_access import UnreadableSource
from nextscale.pipelines.workspace.data.embeddings import CACHE as SEARCH_CACHE
from nextscale.pipelines.workspace.home import TRIAL_HOME, Workspace
from nextscale.pipelines.workspace.models.resolve import stored_models

_IMAGE_DATA = re.compile(
    r"(curated|shared-images|tokens|packs|evals|cache/(latents|records|search)-1)/.*(?<!\.json)(?<!/manifest\.parquet)"
    r"|checkpoints/.*/pictures/.*"
)
"""The pattern of the paths in a home whose old versions may have an image, its thumbnail or its tokens."""


@dataclass
class PurgeResult:
    """The outputs that a purge has changed, and the data that it has left in the home."""

    folders: list[str] = field(default_factory=list)
    unused_images: int = 0
    """The number of images that no output uses, and that stay because a source is `unreadable`."""
    unreadable: Sequence[UnreadableSource] = ()
    copies: dict[str, str] = field(default_factory=dict)
    """The files that still have forgotten image data, each with advice."""
    old_versions: list[OldVersion] = field(default_factory=list)
    deleted_versions: int = 0
    versions_error: UserError | None = None
    """The reason why the bucket's old versions could not be listed."""


def purge_home(workspace: Workspace, instance: dg.DagsterInstance) -> PurgeResult:
    """Erase the data of every record on the home's forget list, and of all other samples with its images.

    Every step can be repeated after a kill, because a sample is listed before anything of it is erased.
    """
    home = workspace.home
    with lock_images(home):
        require_idle(workspace)  # A run may have started while the user was asked to confirm.
        _remove_temporary_files(home)
        takedowns = _list_all_samples(workspace)
        # The sources are checked first, because curation is no longer finished after the purge.
        needs = Needs(workspace, stored_models(workspace))
        unreadable = needs.find_unreadable_sources()
        touched, incomplete = purge(home, [one.place for one in workspace.stored()], takedowns)
        unfreeze(home, {place.fingerprint for place in touched})
        # The recipe would keep using these incomplete outputs. Its next run builds them in the same folders.
        current = [place.folder for place in reversed(workspace.places()) if place.folder in incomplete]
        stages = storage.list_folders(storage.join(home, "evals"))
        evaluations = [f"evals/{stage}/{name}" for stage in stages for name in ("families", "overview")]
        going = [*find_unfinished(home, "curated", "tokens", *evaluations), *current]
        unreadable = sorted({*unreadable, *needs.find_last_copies(going).sources})
        remove_outputs(home, going, keep_images=bool(unreadable))
        share_outputs(home, find_partly_shared(home))
        if unreadable:
            unused = erase_unused_images(home, partial(_is_forgotten, takedowns))
        else:
            compact_images(home, min_used=1)
            unused = 0
    for table in list_unused_tables(workspace):  # No catalogue may be left to name their forgotten records.
        storage.remove(table)
    storage.remove(storage.join(home, SEARCH_CACHE))  # It has contact sheets of the images.
    storage.remove(storage.join(home, TRIAL_HOME))
    _forget_runs(instance, {workspace.project().namespace.key(place.asset.key) for place in touched})
    return PurgeResult([place.folder for place in touched], unused, unreadable)


def check_purge(workspace: Workspace, result: PurgeResult, *, deletes_versions: bool) -> None:
    """Search a home for forgotten image data, and add the findings to `result`.

    With `deletes_versions`, this first deletes a bucket's old versions of all files that may have image data.
    """
    home = workspace.home
    sources = [root.folder for source in workspace.recipe.sources.given().values() for root in roots(source)]
    takedowns = Takedowns.read(home)
    result.copies = find_remaining_copies(home, takedowns, partial(_is_copy, takedowns), sources)
    try:
        result.old_versions = _list_versions_of_images(home)
    except UserError as error:
        if deletes_versions:
            raise
        result.versions_error = error
    if deletes_versions and result.old_versions:
        delete_versions(result.old_versions)
        result.deleted_versions = len(result.old_versions)
        result.old_versions = _list_versions_of_images(home)


def find_untraceable_frames(home: str, plan: RecordTrace, result: PurgeResult) -> dict[str, str]:
    """Return the folders whose unused images may be frames of a purged clip, each with advice.

    Only a clip's document identifies its frames. If `clean` has removed that document, and unused images had
    to stay as last copies, the purge cannot tell whether it is complete.
    """
    traced = {fate.place.asset.family for fate in plan.fates} & set(families_with_records("video"))
    untraced = traced - {one.fate.place.asset.family for one in plan.documents}
    drops = storage.list_folders(storage.join(home, IMAGES)) if untraced and result.unused_images else []
    advice = "may have unused frames of the clip; make the sources readable, run the recipe, and purge again"
    return {storage.join(home, IMAGES, one): advice for one in drops if one.rpartition("-")[0] in untraced}


def _remove_temporary_files(home: str) -> None:
    """Delete the half-written files that killed jobs have left, also behind links to other disks."""
    for area in () if storage.is_remote(home) else HOME_AREAS:
        for path, *_ in list(walk(storage.join(home, area), storage.is_leftover, {})):
            if Path(path).name.startswith(storage.TEMPORARY_PREFIX):
                storage.remove(path)


def _list_all_samples(workspace: Workspace) -> Takedowns:
    """Add every stored sample with a forgotten image to the home's takedowns, and return these."""
    home, curated = workspace.home, storage.join(workspace.home, "curated")
    outputs = home_with_stale_outputs(workspace.stored(), workspace.project())
    while new := find_unlisted(outputs, takedowns := Takedowns.read(home), iter_curated_tars(curated)):
        add_forgotten(home, add_checkpoints(home, new))
        update_signatures(home)
    shown = list_shown_images(iter_curated_tars(curated), takedowns.keys)
    add_checksums(home, shown | list_stored_frames(home, takedowns))
    return Takedowns.read(home)


def _is_forgotten(takedowns: Takedowns, member: Member) -> bool:
    """Return whether a member that no output uses is forgotten, or is a resized or re-encoded copy."""
    if takedowns.is_leftover(member) or member.is_document:
        return takedowns.is_leftover(member)
    try:
        return _is_copy(takedowns, read_stored(member))
    except DamagedTarError:
        return False


def _is_copy(takedowns: Takedowns, data: bytes) -> bool:
    """Return whether some bytes are a forgotten file, or a stripped, resized or re-encoded copy of it."""
    from nextscale.jobs.common.media.images import DecodeError, decode
    from nextscale.jobs.curate.pictures.measures import compute_signature

    if takedowns.is_forgotten_file(data):
        return True
    try:
        return takedowns.matcher.has_copy(compute_signature(decode(data)))
    except DecodeError:
        return False


def _list_versions_of_images(home: str) -> list[OldVersion]:
    return [one for one in list_old_versions(home) if _IMAGE_DATA.fullmatch(one.uri.removeprefix(f"{home}/"))]


def _forget_runs(instance: dg.DagsterInstance, keys: Collection[dg.AssetKey]) -> None:
    """Delete the Dagster runs and events of the given assets, whose logs embed previews of the images."""
    for run in instance.get_runs():
        if not run.asset_selection or not run.asset_selection.isdisjoint(keys):
            instance.delete_run(run.run_id)
    instance.wipe_assets(list(keys))
    for file in Path(instance.root_directory, "history").rglob("*.db"):
        with closing(sqlite3.connect(file, isolation_level=None)) as database:
            # Without a vacuum, deleted rows stay in the file.
            database.executescript("vacuum; pragma wal_checkpoint(truncate)")
