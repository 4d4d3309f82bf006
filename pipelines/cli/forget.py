"""Implement `nextscale forget`, which removes documents from all current and future packs."""

from __future__ import annotations

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from typing import TYPE_CHECKING, Annotated, Any

import typer

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.options import HomeOption, JsonOption, ask_confirmation

if TYPE_CHECKING:
    from contextlib import AbstractContextManager

    from dagster import DagsterInstance

    from nextscale.assets.home.forgotten import Forgotten
    from nextscale.assets.lineage.forget import Copy
    from nextscale.assets.lineage.trace import RecordTrace
    from nextscale.assets.planner.plan import StageResult
    from nextscale.pipelines.workspace.cleanup.purge import PurgeResult
    from nextscale.pipelines.workspace.home import Workspace


@dataclass
class Done:
    """The result of `nextscale forget`: the number of newly listed documents, and the outputs it changed."""

    new: int
    made: list[StageResult] = field(default_factory=list)
    removed: list[str] = field(default_factory=list)
    waiting: dict[str, str] = field(default_factory=dict)
    """The reason why each stage is waiting to be repacked, for stages whose inputs are not up to date."""
    failed: dict[str, Exception] = field(default_factory=dict)
    """The error of each stage that could not be repacked."""
    purge: PurgeResult | None = None


def forget(
    ids: Annotated[
        list[str],
        typer.Argument(
            help="Sample ids (16 hex digits, or at least the first 6) or source records (the path or name "
            "of a file, with `#<member>` if it holds several).",
            metavar="ID...",
        ),
    ],
    dry_run: Annotated[bool, typer.Option("--dry-run", help="Only list what would be forgotten.")] = False,
    yes: Annotated[bool, typer.Option("--yes", help="Do not ask for confirmation.")] = False,
    home: HomeOption = None,
    as_json: JsonOption = False,
    purge: Annotated[
        bool,
        typer.Option(
            "--purge", help="Also delete all forgotten images from the home; this cannot be undone."
        ),
    ] = False,
    delete_versions: Annotated[
        bool,
        typer.Option(
            "--delete-versions",
            help="With --purge, in a bucket with versioning: also delete the old versions of all of the "
            "home's images, tokens and packs, including those of other records.",
        ),
    ] = False,
) -> None:
    """Take records down: remove them, and everything made from them, from all current and future packs.

    Each id is traced to its source records, and from there to every document made from them, such as
    captions, questions, edits and pairs, including those in stale outputs. These documents are added to
    `<home>/forgotten.json`. Current packs are rebuilt without them, and older packs that hold them are
    deleted. All other packs stay byte for byte the same.

    An image is forgotten under any name, caption or source, and so are its resized, re-encoded, mirrored and
    slightly cropped copies, even if they arrive later. So is every copy that curation has rejected in the
    record's favour. Other cropped or framed copies, and images that are merely similar, are listed, but not
    removed. Forgetting an image of a page forgets every page that shows it.

    Nothing is retrained. The command lists the checkpoints that saw the documents, and the outputs of
    curation and extraction that still contain them. With `--purge`, it also deletes the images, thumbnails
    and tokens from those outputs, and the next `nextscale run` curates without them. A purge finds an
    image by its bytes, so the path of an identical file works too. It then searches the home again, and
    exits with 1 if a copy remains.

    If the command is interrupted, run it again. If a stage cannot be repacked, its old packs are deleted
    anyway; the command says why and exits with 1.

    Examples:

    - `nextscale forget 4f0c2a --dry-run`: only list what would be affected
    - `nextscale forget ./holiday/beach.jpg --yes`: forget one of your files, without confirmation
    - `nextscale forget ./holiday/beach.jpg --purge`: also delete its data from the home
    - `nextscale forget 4f0c2a19b5d0e7c3 91e2...`: several at once; if one is unknown, none is forgotten
    """
    from nextscale.assets.lineage.forget import find_copies, plan_forgetting, to_forget
    from nextscale.assets.lineage.stale_outputs import home_with_stale_outputs
    from nextscale.jobs.curate.pictures.stored_copies import find_altered_copies
    from nextscale.pipelines.workspace.cleanup.disk_usage import require_idle
    from nextscale.pipelines.workspace.cleanup.purge import check_purge, find_untraceable_frames, purge_home
    from nextscale.pipelines.workspace.home import resume

    if delete_versions and not purge:
        raise UserError("needs --purge", "--delete-versions", "Add --purge, or leave the option out")
    workspace = resume(home)
    if purge and not dry_run:
        require_idle(workspace)
    history: AbstractContextManager[DagsterInstance]
    history = workspace.look_at_instance() if dry_run else workspace.open_instance()
    done = None
    with history as instance:
        project = workspace.project()
        published = home_with_stale_outputs(workspace.stored(), project)
        plan = plan_forgetting(published, project, ids)
        entries = to_forget(workspace.home, plan)
        forgotten = {*project.recipe.forgotten, *(entry.sample_id for entry in entries)}
        copies = find_copies(published, plan, forgotten, find_altered_copies)
        if not as_json:
            _print_plan(plan, entries, copies, purge)
            _print_reads(plan, workspace.home)
        if not dry_run and (yes or ask_confirmation("Forget them and rebuild the packs?", "forget", as_json)):
            done = Done(_list_takedowns(workspace, plan, entries))
            done.purge = purge_home(workspace, instance) if purge else None
            _repack(workspace, instance, done)
    if done and done.purge:
        check_purge(workspace, done.purge, deletes_versions=delete_versions)
        done.purge.copies |= find_untraceable_frames(workspace.home, plan, done.purge)
    if as_json:
        print(json.dumps(_to_json(workspace, plan, entries, copies, done)))
    elif done:
        _print_outcome(done, workspace, entries)
    if done:
        _require_purged(done.purge, workspace.home)
        _require_packed(done)


def _list_takedowns(workspace: Workspace, plan: RecordTrace, entries: Sequence[Forgotten]) -> int:
    """Add the entries to the home's list of forgotten documents, and return the number of new ones.

    This comes first, so that no later pack holds the documents whatever happens next.
    """
    from nextscale.assets.home.forgotten import add_forgotten
    from nextscale.assets.home.forgotten_checksums import add_checksums
    from nextscale.assets.home.forgotten_images import SCORED, update_signatures
    from nextscale.assets.lineage.by_content import iter_curated_tars, list_shown_images
    from nextscale.assets.lineage.purge import find_unfinished
    from nextscale.pipelines.workspace.cleanup.removal import remove_outputs

    home = workspace.home
    workspace.remember_outputs()
    new = add_forgotten(home, entries)
    update_signatures(home, {file.image_id: file.sha256 for file in plan.files})
    tars = iter_curated_tars(*sorted({one.fate.place.folder for one in plan.documents}))
    add_checksums(home, list_shown_images(tars, {entry.sample_id for entry in entries}))
    remove_outputs(home, find_unfinished(home, *(f"curated/{key}" for key in SCORED)))
    return new


def _repack(workspace: Workspace, instance: DagsterInstance, done: Done) -> None:
    """Repack every stage that was ever packed, delete the old packs, and add the outcome to `done`.

    If a stage fails, the later stages that read its packs wait for it. The old packs are removed anyway.
    """
    from nextscale.assets.graph import job_assets
    from nextscale.assets.home.history.removed_packs import keep_lineage
    from nextscale.assets.home.locate import NotReadyError, all_places, current_drops
    from nextscale.assets.lineage.forget import packed_stages, remove_packs, superseded_packs
    from nextscale.assets.lineage.home import input_folders
    from nextscale.assets.planner.plan import materialize_stale
    from nextscale.pipelines.api.views import make_view

    with make_view() as view:
        project = workspace.project(view.watch)
        inputs = {asset.key: asset.inputs for asset in job_assets(project.recipe)}
        for stage in packed_stages(project):
            if failed := next((key for key in inputs[stage] if key in done.failed), None):
                done.waiting[stage] = f"its held-out documents depend on {failed}"
                continue
            try:
                for result in materialize_stale(project, instance, stage, drops=current_drops(instance)):
                    view.finish(result)
                    done.made.append(result)
            except NotReadyError as error:
                done.waiting[stage] = str(error)
            except Exception as error:
                done.failed[stage] = error
    project = workspace.project()
    done.removed = superseded_packs(project, all_places(project, current_drops(instance)))
    trained_on = {folder for one in workspace.stored(["checkpoints"]) for folder in input_folders(one.place)}
    for folder in done.removed:
        if folder in trained_on:
            with suppress(OSError, UserError):  # Neither a full disk nor a damaged file may stop a takedown.
                keep_lineage(folder)
        remove_packs(folder)


def _require_purged(purge: PurgeResult | None, home: str) -> None:
    """Raise a `UserError` if a purge has left a copy of a forgotten image, or old versions in a bucket."""
    if purge and purge.copies:
        uri, advice = next(iter(purge.copies.items()))
        others = f", and in {len(purge.copies) - 1:,} more files" if len(purge.copies) > 1 else ""
        raise UserError(f"the purge is incomplete: a copy may remain here{others}", uri, f"It {advice}")
    if purge and purge.old_versions:
        count = len(purge.old_versions)
        what = f"the purge is incomplete: the bucket keeps {count:,} old versions of files with image data"
        fix = "Repeat the command with --delete-versions, or let a lifecycle rule expire noncurrent versions"
        raise UserError(what, home, fix)


def _require_packed(done: Done) -> None:
    """Raise an error if any stage could not be repacked.

    Raises:
        UserError: a stage failed. The message names the stages, whose reasons were printed before.
        Exception: a stage failed because of a bug. Its exception is raised again unchanged.
    """
    for error in done.failed.values():
        if not isinstance(error, UserError):
            raise error
    if done.failed:
        fix = "No pack holds the documents. Fix the errors above, then: nextscale run"
        raise UserError("could not be repacked", ", ".join(done.failed), fix)


def _print_reads(plan: RecordTrace, home: str) -> None:
    """Print how often each model read each document that is in its packs."""
    from nextscale.pipelines.workspace.models.labels import get_title, read_labels

    labels = read_labels(home)
    lines = (
        f"model {get_title(one.folder, labels)}: {document.fate.sample_id} {one.describe_reads()}"
        for document in plan.documents
        for one in document.checkpoints
        if one.link == "packs"
    )
    for line in dict.fromkeys(lines):
        print(line)


def _print_plan(plan: RecordTrace, entries: Sequence[Forgotten], copies: Sequence[Copy], purge: bool) -> None:
    """Print the documents to forget, their packs, the checkpoints that saw them, and the copies that stay."""
    from nextscale.assets.lineage.forget import kept_in

    lines: dict[str, None] = {}  # A dict removes repeats: stale outputs may hold the same document.
    for document in plan.documents:
        fate = document.fate
        held = {f"{packed.asset}#{pack.number}": None for packed in document.packed for pack in packed.packs}
        family = fate.place.asset.key.partition("/")[0]
        lines["  ".join([fate.sample_id, family, ", ".join(held) or "in no pack", fate.row["source"]])] = None
    for line in lines:
        print(line)
    for record in plan.records if len(plan.records) > 1 else ():
        print(f"record: {record}")
    records, documents = len(plan.records), len(lines)
    packs = {
        (packed.folder, pack.number) for d in plan.documents for packed in d.packed for pack in packed.packs
    }
    print(f"records: {records:,}, documents made from them: {documents:,}, packs with these: {len(packs):,}")
    for folder in sorted({folder for entry in entries for folder in entry.checkpoints}):
        print(f"seen by: {folder}")
    for folder in kept_in(plan):
        print(f"{'to be purged from' if purge else 'remains in'}: {folder}")
    for copy in copies:
        like = "same bytes" if copy.equal else "similar image"
        outcome = f"{copy.status} {copy.reason}" if copy.reason else copy.status
        print(f"a copy remains: {copy.sample_id}  {copy.record}  {like}, {outcome}")
    if copies:
        ids = " ".join(dict.fromkeys(copy.sample_id for copy in copies))
        print(f"to forget {'them' if len(copies) > 1 else 'it'} too: nextscale forget {ids}")


def _print_outcome(done: Done, workspace: Workspace, entries: Sequence[Forgotten]) -> None:
    """Print the outcome of forgetting: the documents listed, packs removed and stages not repacked."""
    from nextscale.assets.home.forgotten import LIST

    print(f"added to the list of forgotten documents: {done.new:,} ({workspace.home}/{LIST})")
    if done.purge:
        _print_purge(done.purge)
    for folder in done.removed:
        print(f"removed: {folder}")
    for stage, why in done.waiting.items():
        print(f"{stage} waits for `nextscale run`, which builds it without the documents: {why}")
    for stage, error in done.failed.items():
        print(f"{stage} was not repacked: {error}")
    if saw := {folder for entry in entries for folder in entry.checkpoints}:
        print(f"checkpoints that saw them: {len(saw):,}; `nextscale run` retrains those of the recipe")


def _print_purge(purge: PurgeResult) -> None:
    """Print the outputs that a purge has changed, and the result of the search that followed it."""
    if purge.folders:
        again = "`nextscale run` curates without them, and retrains the models that saw the curated images"
        print(f"purged from {len(purge.folders):,} outputs; {again}. Your source still has its files")
    if purge.unused_images:
        for source in purge.unreadable:
            print(source.describe())
        print(f"unused images that stay as last copies: {purge.unused_images:,}")
        options = " ".join(source.format_options() for source in purge.unreadable)
        command = f"nextscale clean --compact {options}"
        print(f"a cropped or blurred copy may be among them; to remove them all: {command}")
    if purge.deleted_versions:
        print(f"deleted old versions in the bucket: {purge.deleted_versions:,}")
    if purge.versions_error:
        print(f"old versions may remain, because they could not be listed: {purge.versions_error}")
    for uri, advice in purge.copies.items():
        print(f"may still have a copy: {uri} {advice}")
    if not (purge.copies or purge.old_versions):
        print("searched the home again, and found no copy")


def _to_json(
    workspace: Workspace,
    plan: RecordTrace,
    entries: Sequence[Forgotten],
    copies: Sequence[Copy],
    done: Done | None,
) -> dict[str, Any]:
    """Return the documents to forget, their remaining copies and the command's outcome as JSON values."""
    from nextscale.assets.lineage.forget import kept_in

    did = done or Done(0)
    return {
        "home": workspace.home,
        "documents": [entry.model_dump() for entry in entries],
        "copies": [asdict(copy) for copy in copies],
        "kept_in": kept_in(plan),
        "forgotten": done is not None,
        "new": did.new,
        "made": [result.asset for result in did.made if not result.reused],
        "removed": did.removed,
        "purged": did.purge.folders if did.purge else [],
        "remaining": did.purge.copies if did.purge else {},
        "old_versions": len(did.purge.old_versions) if did.purge else 0,
        "versions_error": str(did.purge.versions_error) if did.purge and did.purge.versions_error else None,
        "unused_images": did.purge.unused_images if did.purge else 0,
        "waiting": did.waiting,
        "failed": {stage: str(error) for stage, error in did.failed.items()},
    }
