"""Find the files that a table's rows refer to by path.

Paths are resolved when the source is listed, by the same rules as in a folder's `metadata.csv`. Each file is
stored in its shard with the paths that lead to it. So a worker can only open files that were listed.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from contextlib import suppress

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import (
    TextRecord,
    VideoRecord,
)
from nextscale.jobs.ingest.sources.drafts import Draft, Unusable, list_urls
from nextscale.jobs.ingest.sources.layouts.paths import Finder, PathError
from nextscale.jobs.ingest.sources.listings.entries import facts_of, with_facts
from nextscale.jobs.ingest.sources.mapped.cells import is_url
from nextscale.jobs.ingest.sources.readers.edit_files import leaves
from nextscale.jobs.ingest.sources.readers.texts import checked
from nextscale.jobs.ingest.sources.table_reader import TableRow


def find_files(finder: Finder, paths: Iterable[str]) -> list[FileInfo]:
    """Return the files that a shard's paths lead to, each with these paths in its facts."""
    found = defaultdict[FileInfo, list[str]](list)
    for path in dict.fromkeys(paths):
        with suppress(PathError):
            found[finder.find(path)].append(path)
    return [with_facts(file, paths=own) for file, own in found.items()]


class NamedFiles:
    """The listed files of a shard of the source at `uri`, by the paths that lead to them."""

    def __init__(self, uri: str, files: Iterable[FileInfo]) -> None:
        self._uri = uri
        self.files = {path: file for file in files for path in facts_of(file).get("paths", ())}

    def find(self, path: str) -> FileInfo | Unusable:
        """Return the file that a path leads to, or the reason why there is none."""
        if (file := self.files.get(path)) is None:
            is_inside = path.startswith(f"{storage.absolute(self._uri).rstrip('/')}/")
            if ".." in path.split("/") or (storage.is_absolute(path) and not is_inside):
                return Unusable("bad_path", f"{path!a:.200} is not a file in the source's folder")
            return Unusable("no_file", f"{path!a:.200} matches no file, or several")
        if leaves(self._uri, file):
            return Unusable("bad_path", f"{path!a:.200} is a link out of the source's folder")
        return file


def resolve_row(draft: Draft, row: TableRow, files: NamedFiles, max_bytes: int) -> Draft:
    """Replace the paths in a row's draft by their files, and check its text. Only URLs remain strings."""
    record = draft.record
    if isinstance(record, TextRecord) and not record.reason:
        record = checked(record.source, record.text or "", max_bytes).with_fields(subset=record.subset)
    media = [files.find(one) if isinstance(one, str) and not is_url(one) else one for one in draft.media]
    if isinstance(record, VideoRecord) and list_urls(Draft(record, tuple(media))):
        media = [Unusable("bad_path", "a URL; download the video, and name its file")]
    return Draft(record.with_fields(cells=row.cells), tuple(media), draft.view)
