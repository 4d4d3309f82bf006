"""Keep reading a shard whose files have changed or vanished since they were listed.

The affected records get the reason `source_changed`. That says nothing about their content, so they count as
errored, and the next run reads them again. A source that has vanished as a whole, such as an unmounted
network share, is still an error.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.jobs.ingest.sources import AnyRecord
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.stamps import parse_version
from nextscale.jobs.ingest.sources.places import Root
from nextscale.jobs.ingest.sources.shards import Shard

CHANGED_DETAIL = "its file changed or vanished during the run"


def make_changed_record[R](kind: Callable[..., R], source: str) -> R:
    """Build a placeholder record of type `kind`, with the reason `source_changed`."""
    return kind(source, reason=SOURCE_CHANGED, detail=CHANGED_DETAIL)


def is_missing_file(error: BaseException) -> bool:
    """Return whether an error says that a file does not exist, on a disk or in an object store."""
    return any(isinstance(one, FileNotFoundError | NotADirectoryError) for one in (error, error.__cause__))


def has_changed(file: FileInfo, *, compare_time: bool = True) -> bool:
    """Return whether a local file is gone, or differs from its listing in size or modification time.

    `file.uri` must be a location, not a name. Objects in a store are not checked: they are never half
    written, and each check would cost a request.
    """
    if storage.is_remote(file.uri):
        return False
    try:
        status = os.stat(file.uri)
    except FileNotFoundError, NotADirectoryError:
        # Members of archives and rows of lists are listed too, although they are not files.
        is_member = os.path.isfile(file.uri.rpartition("#")[0])
        return not is_member and "reason" not in facts_of(file)
    modified = parse_version(file.version)[0] if compare_time else None
    return status.st_size != file.bytes or modified not in (None, status.st_mtime_ns)


def tolerate_changes(
    drafts: Iterator[Draft], kind: Callable[..., Any], shard: Shard, root: Root, *, is_whole: bool
) -> Iterator[Draft]:
    """Yield a reader's drafts, marking a record `source_changed` if its file changed after the listing.

    Args:
        drafts: the drafts as the reader finds them now.
        kind: the class of the records.
        shard: the listed shard, with its files identified by location.
        root: the source's folder.
        is_whole: whether all records of the shard were requested. The result then has as many records as the
            listing has counted. If the listing has no count, one extra record marks a file that has changed.

    Raises:
        UserError: the whole source has vanished.
    """
    files = {file.uri: file for file in shard.files}
    count, is_cut_short = 0, False
    try:
        for draft in drafts:
            if is_whole and 0 < shard.records == count and any(map(has_changed, shard.files)):
                return
            count += 1
            if _is_broken_by_change(draft.record, files):
                require_source(root)
                yield Draft(make_changed_record(kind, draft.record.source))
            else:
                yield replace(draft, finish=partial(_finish_unless_changed, draft)) if draft.finish else draft
    except Exception as error:
        # A reader may fail in any way on a file that no longer matches its listing.
        if not is_missing_file(error) and not any(map(has_changed, shard.files)):
            raise
        require_source(root)
        is_cut_short = True
    missing = shard.records - count if shard.records else int(is_cut_short or len(files) == 1)
    if is_whole and missing > 0 and (is_cut_short or any(map(has_changed, shard.files))):
        for number in range(count, count + missing):
            yield Draft(make_changed_record(kind, f"{shard.files[0].uri}#{shard.name}-changed-{number:09d}"))


def _finish_unless_changed(draft: Draft) -> Draft:
    """Finish a draft, or mark it `source_changed` if one of its files has vanished or has another size."""
    try:
        whole = draft.complete()
        if not any(has_changed(file, compare_time=False) for file in draft.files):
            return whole
    except UserError as error:
        if not is_missing_file(error):
            raise
    return Draft(type(draft.record)(draft.record.source, reason=SOURCE_CHANGED, detail=CHANGED_DETAIL))


def _is_broken_by_change(record: AnyRecord, files: dict[str, FileInfo]) -> bool:
    """Return whether a record is unusable, and the file that holds it has changed."""
    if record.reason in (None, "too_many_bytes"):
        return False
    file = files.get(record.source) or files.get(record.source.rpartition("#")[0])
    return record.reason == SOURCE_CHANGED or (file is not None and has_changed(file))


def require_source(root: Root) -> None:
    """Raise a `UserError` if a source's folder is gone, or is empty like the mount point of a lost share."""
    if storage.is_there(root.folder):
        if storage.is_remote(root.folder):
            return
        with os.scandir(root.folder) as entries:
            if any(entries):
                return
    raise UserError("the source vanished during the run", root.folder, "Restore or mount it, then run again")
