"""Export the curated images of a home, with a data card."""

from __future__ import annotations

import shlex
import shutil
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from nextscale.assets.data_cards import dataset_settings
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.reporter import Reporter
from nextscale.infra.terminal_text import printable
from nextscale.jobs.data_cards.card import make_card
from nextscale.jobs.data_cards.contents import Licensed
from nextscale.jobs.data_cards.licences import publishable_licence
from nextscale.jobs.data_cards.markdown import render_dataset_readme
from nextscale.jobs.sources.changes import changes_of
from nextscale.pipelines.datasets.records import ASSET, Records
from nextscale.pipelines.datasets.writers import DATA, IMAGES, METADATA, WRITERS
from nextscale.pipelines.workspace.home import Workspace

_CARD = "README.md"
_ENTRIES = (IMAGES, DATA, _CARD, METADATA)


def export(
    workspace: Workspace, unfinished: Path, form: str, warn: Callable[[str], None], report: Reporter
) -> Records:
    """Export the curated images and a data card into the parent of the staging folder `unfinished`.

    The files are written into the staging folder, and moved up once all are complete. `form` is a key of
    `WRITERS`. The returned `Records` has the counts of the export.

    Raises:
        UserError: curation has not finished, or its output is damaged.
    """
    recipe, folders = workspace.project().recipe, _find_finished_folders(workspace)
    records = Records(recipe, folders[ASSET], _removed_files(workspace, warn), folders["t2i/fetched"], report)
    for left in (folder / name for folder in (unfinished, unfinished.parent) for name in _ENTRIES):
        # An export that was killed may have left these files.
        shutil.rmtree(left) if left.is_dir() else left.unlink(missing_ok=True)
    unfinished.mkdir(parents=True, exist_ok=True)
    try:
        WRITERS[form](unfinished, records)
        (unfinished / _CARD).write_text(_card(records, folders), encoding="utf-8")
    except BaseException:
        shutil.rmtree(unfinished, ignore_errors=True)  # Free the space, in case the disk is full.
        raise
    for name in (name for name in _ENTRIES if (unfinished / name).exists()):
        (unfinished / name).replace(unfinished.parent / name)
    shutil.rmtree(unfinished)
    return records


def _find_finished_folders(workspace: Workspace) -> defaultdict[str, list[str]]:
    """Return the finished output folders of each asset by key, after checking that curation is complete.

    Raises:
        UserError: a partition of `t2i/captioned` is missing, stale or has failed a check.
    """
    statuses, folders = workspace.statuses(), defaultdict[str, list[str]](list)
    if {one.is_usable for one in statuses if one.asset == ASSET} != {True}:
        fix = f"Run: nextscale run --select {ASSET} --home {shlex.quote(workspace.home)}"
        raise UserError("curation has not finished for the current recipe", workspace.home, fix)
    for one in statuses:
        folders[one.asset] += [one.folder] if one.folder and one.counts else []
    return folders


def _removed_files(workspace: Workspace, warn: Callable[[str], None]) -> Collection[str]:
    try:
        changes = changes_of(workspace.recipe, workspace.home, "t2i")
    # The source may be on an unmounted disk, which does not mean that its files were deleted.
    except UserError as error:
        warn(f"the source cannot be checked for deleted files: {error.where}: {error.what}")
        return ()
    if changes:
        fix = f"Removed files are left out; to apply the other changes, run: nextscale run --select {ASSET}"
        warn(printable(f"the source's files changed since they were curated: {changes}. {fix}"))
    return changes.removed


def _card(records: Records, folders: Mapping[str, Sequence[str]]) -> str:
    settings = dataset_settings(records.recipe, ASSET, job_assets(records.recipe))
    found = Counter[tuple[str, str]]()
    for (part, licence), number in records.licences.items():
        found[part, publishable_licence(licence, settings.named_licences)] += number
    licences = [
        Licensed(family="t2i", source=f"t2i/{part}".rstrip("/"), licence=licence, documents=number)
        for (part, licence), number in found.most_common()
    ]
    return render_dataset_readme(
        make_card(settings, folders).model_copy(update={"licences": licences}), records.left_out
    )
