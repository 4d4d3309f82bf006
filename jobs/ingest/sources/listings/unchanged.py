"""Decide whether a source still has the files of a stored listing, without the reader that made the listing.

The inventory shows which files were added or removed. A file's content is judged by the best evidence that
the home has: the file's version in the listing, else its stamp, else the time at which it was last written.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from datetime import datetime

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.listings.entries import has_version_of
from nextscale.jobs.ingest.sources.listings.stamps import parse_version
from nextscale.jobs.ingest.sources.places import Root
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, file_type
from nextscale.jobs.ingest.sources.survey.inventory import InventoryEntry


@dataclass(frozen=True)
class Contents:
    """The shards and the inventory that one version of the readers found in a source."""

    shards: Sequence[Shard]
    entries: Sequence[InventoryEntry]


@dataclass(frozen=True)
class Folder:
    """The current files of a source, or of a part of a mix, and their stamps. Both use names."""

    root: Root
    files: Sequence[FileInfo]
    stamped: Collection[FileInfo]
    """The files whose stamps the home has recorded. It is empty if the home has no stamps of this folder."""


def is_unchanged(folders: Sequence[Folder], stored: Contents, new: Contents | None, listed: datetime) -> bool:
    """Return whether no file was changed, removed or added. Files that both listings ignore do not count.

    Args:
        folders: the source as it is now.
        stored: the stored listing and inventory.
        new: the result of the current readers, or None if they refuse the source.
        listed: the time at which the stored listing was written.
    """
    then, now = _index_files(stored.shards), _index_files(new.shards if new else ())
    names = {file.uri for folder in folders for file in folder.files}
    # The name of a row or of a member of an archive has a `#`.
    files = (name for name in then if name in names or "#" not in name)
    entries = stored.entries or _infer_inventory(files, new.entries if new else ())
    used = {entry.name for entry in entries if entry.use != "ignored"}
    needed = {entry.name for entry in new.entries if entry.use != "ignored"} if new else names
    if used - names or needed - {entry.name for entry in entries}:
        return False

    def is_same(file: FileInfo, folder: Folder) -> bool:
        if before := then.get(file.uri):
            # Some readers hash a list's version with the versions of its images.
            versions = [one.version.partition("+")[0] for one in (before, now.get(file.uri, file))]
            if before.bytes == file.bytes and (has_version_of(before, file) or versions[0] == versions[1]):
                return True
            return parse_version(before.version)[0] is None and file in folder.stamped
        if folder.stamped:
            return file in folder.stamped
        # The version of a list covers its images, which saves a request for each image in a bucket.
        is_covered = file.uri not in used or file_type(file.uri) in MEDIA
        return is_covered or storage.modified(folder.root.place(file.uri)) <= listed

    return all(
        is_same(file, folder)
        for folder in folders
        for file in folder.files
        if file.uri in used or file.uri in needed
    )


def _index_files(shards: Iterable[Shard]) -> dict[str, FileInfo]:
    return {file.uri: file for shard in shards for file in shard.files}


def _infer_inventory(listed: Iterable[str], new: Iterable[InventoryEntry]) -> list[InventoryEntry]:
    """Stand in for a missing inventory. Only lists and sidecars can have been there without being listed."""
    others = [one for one in new if one.use == "companion" or one.name.lower().endswith(".json")]
    return [*others, *(InventoryEntry(name, "read") for name in listed)]
