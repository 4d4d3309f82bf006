"""Export a family's curated documents from a home, with a data card."""

from __future__ import annotations

import shlex
import shutil
from collections import Counter, defaultdict
from collections.abc import Callable, Collection
from pathlib import Path

import pyarrow as pa

from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.home.corrections import read_corrections
from nextscale.assets.pack.data_cards import dataset_settings
from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, SPECS, Family
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.outputs.document import format_id
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.discovery.changes import changes_of
from nextscale.jobs.pack.data_cards.card import make_card
from nextscale.jobs.pack.data_cards.contents import Licensed
from nextscale.jobs.pack.data_cards.licences import publishable_licence
from nextscale.jobs.pack.data_cards.markdown import render_dataset_readme
from nextscale.pipelines.datasets.choices import Choices, list_exported_assets
from nextscale.pipelines.datasets.records import Records
from nextscale.pipelines.datasets.writers import DATA, IMAGES, METADATA, WRITERS
from nextscale.pipelines.workspace.data.correction_warnings import read_correction_warnings
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder

_CARD = "README.md"
_EVERYTHING = Choices()
_ENTRIES = (IMAGES, DATA, _CARD, METADATA)


def export(
    workspace: Workspace,
    unfinished: Path,
    family: Family,
    form: str,
    warn: Callable[[str], None],
    report: Reporter,
    choices: Choices = _EVERYTHING,
) -> Records:
    """Export a family's documents and a data card into the parent of the staging folder `unfinished`.

    The files are written into the staging folder, and moved up once all are complete. `form` is a key of
    `WRITERS`. The returned `Records` has the counts of the export.

    Raises:
        UserError: the family needs another format, curation has not finished, its output is damaged,
            corrections of its data are not applied, or the `choices` are invalid or leave no record.
    """
    if family == BASE_FAMILY and has_placeholder(workspace.recipe):
        raise UserError(
            "the recipe has no captioned images", workspace.home, "Choose other data with --family"
        )
    if form not in SPECS[family].export_formats:
        raise UserError(
            f"{SPECS[family].noun}s can be exported only as Parquet", "--format", "Add --format parquet"
        )
    if choices.images == "originals" and family != BASE_FAMILY:
        raise UserError(f"{SPECS[family].noun}s are exported as they are curated", "--images", "Leave it out")
    recipe = workspace.project().recipe
    assets, folders = _find_finished_folders(workspace, family, warn)
    # Synthetic edits and written dialogues show the images of the text-to-image source.
    read = families_read(known := job_assets(recipe), [one for one in known if one.key in assets])
    if pending := sum(one.family in {family, *read} for one in read_corrections(workspace.home).unapplied):
        what = f"the export would lack the corrections that are not applied yet ({pending:,})"
        fix = f"Undo them, or run: nextscale correct --apply --home {shlex.quote(workspace.home)}"
        raise UserError(what, workspace.home, fix)
    for line in read_correction_warnings(workspace, {family, *read}):
        warn(line)
    removed: dict[str, Collection[str]] = {
        one: _removed_files(workspace, one, assets[0], warn) for one in read
    }
    only = _choose_ids(workspace, family, assets, choices, warn)
    records = Records(recipe, family, assets, folders, removed, report, only, choices.images)
    for left in (folder / name for folder in (unfinished, unfinished.parent) for name in _ENTRIES):
        # An export that was killed may have left these files.
        shutil.rmtree(left) if left.is_dir() else left.unlink(missing_ok=True)
    try:
        with explain_full_disk(unfinished.parent):
            unfinished.mkdir(parents=True, exist_ok=True)
            WRITERS[form](unfinished, records)
            (unfinished / _CARD).write_text(_card(records), encoding="utf-8")
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)  # Free the space, in case the disk is full.
        raise
    for name in (name for name in _ENTRIES if (unfinished / name).exists()):
        (unfinished / name).replace(unfinished.parent / name)
    shutil.rmtree(unfinished)
    return records


def _choose_ids(
    workspace: Workspace, family: Family, assets: list[str], choices: Choices, warn: Callable[[str], None]
) -> set[int] | None:
    """Return the sample ids of the chosen documents, or None if the choices do not restrict them."""
    if not choices.where and choices.records is None:
        return None
    from nextscale.pipelines.pages.data.gallery_view import open_view  # This import loads DuckDB and FastAPI.

    with open_view(workspace, family, choices.where) as view:
        ids = set(view.find_kept_ids(assets, view.list_names() if choices.where else None).to_pylist())
        if choices.records is not None:
            listed = set(choices.records)
            named = set(view.find_kept_ids(assets, pa.array(listed, pa.string())).to_pylist())
            ids = {id_ for id_ in ids if id_ in named or format_id(id_) in listed}
            if 0 < len(ids) < len(listed):
                warn(f"only {len(ids):,} of the {len(listed):,} listed records exist, are kept and match")
    if not ids:
        raise UserError(
            f"no kept {SPECS[family].noun} matches", workspace.home, "Check the filters and names"
        )
    return ids


def _find_finished_folders(
    workspace: Workspace, family: Family, warn: Callable[[str], None]
) -> tuple[list[str], dict[str, list[str]]]:
    """Return the keys of the family's assets that can be exported, and all finished folders by asset key.

    An asset cannot be exported if one of its partitions is missing, stale or has failed a check.

    Raises:
        UserError: the recipe does not curate the family, or none of its assets can be exported.
    """
    statuses, folders = workspace.statuses(), defaultdict[str, list[str]](list)
    wanted = list_exported_assets(workspace.recipe, family, workspace.home)
    finished = [key for key in wanted if {one.is_usable for one in statuses if one.asset == key} == {True}]
    for key in (key for key in wanted if key not in finished):
        fix = f"Run: nextscale run --select {key} --home {shlex.quote(workspace.home)}"
        if not finished:
            raise UserError("curation has not finished for the current recipe", workspace.home, fix)
        warn(f"{key} has not finished, so its {SPECS[family].noun}s are left out. {fix}")
    for one in statuses:
        folders[one.asset] += [one.folder] if one.folder and one.counts else []
    return finished, folders


def _removed_files(
    workspace: Workspace, family: Family, asset: str, warn: Callable[[str], None]
) -> Collection[str]:
    try:
        changes = changes_of(workspace.recipe, workspace.home, family)
    # The source may be on an unmounted disk, which does not mean that its files were deleted.
    except UserError as error:
        warn(f"the source cannot be checked for deleted files: {error.where}: {error.what}")
        return ()
    if changes:
        fix = f"Removed files are left out; to apply the other changes, run: nextscale run --select {asset}"
        warn(printable(f"the source's files changed since they were curated: {changes}. {fix}"))
    return changes.removed


def _card(records: Records) -> str:
    settings = dataset_settings(records.recipe, records.assets, job_assets(records.recipe))
    found = Counter[tuple[str, str]]()
    for (source, licence), number in records.licences.items():
        found[source, publishable_licence(licence, settings.named_licences)] += number
    licences = [
        Licensed(family=records.family, source=source, licence=licence, documents=number)
        for (source, licence), number in found.most_common()
    ]
    card = make_card(settings, records.folders).model_copy(update={"licences": licences})
    spec = SPECS[records.family]
    privacy = _describe_privacy(records, settings.redaction)
    fallbacks = list(records.fallbacks.describe())
    return render_dataset_readme(card, records.left_out, spec.noun, spec.hub_task, privacy, fallbacks)


def _describe_privacy(records: Records, redaction: str | None) -> str:
    """Write the card's paragraph on removed private data. `redaction` describes `curation.redact`."""
    if records.keeps_credits and records.cleaner.redacts_addresses:
        redaction = (
            "Placeholders replace the e-mail addresses in texts, except in credits. "
            "Phone numbers and text in images are not redacted."
        )
    kept = (
        "orientation, colour profile and credits"
        if records.keeps_credits
        else "orientation and colour profile"
    )
    return (
        f"{redaction or 'E-mail addresses and phone numbers are not redacted.'} "
        f"URLs have lost their passwords, signatures and tokens. Image files keep only their {kept}."
    )
