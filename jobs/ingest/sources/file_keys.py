"""Identify the files of a shard or of a draft without opening them, so that earlier results can be found."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Collection, Sequence
from dataclasses import replace

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.drafts import Draft, TarMember
from nextscale.jobs.ingest.sources.layouts.zips import name_in_archive
from nextscale.jobs.ingest.sources.listings.entries import has_version_of, is_lost_row
from nextscale.jobs.ingest.sources.listings.stamps import parse_version
from nextscale.jobs.ingest.sources.places import root_of_part
from nextscale.jobs.ingest.sources.settings import LooseSource, Source, part_of
from nextscale.jobs.ingest.sources.shards import Shard


class FileKeys:
    """The 64-bit keys of one shard and of its drafts. They do not depend on the shard's number.

    A key covers the names, versions and facts of the files, the times of local files, and `salt`. It is None
    if a file no longer matches the listing, or if the files do not determine the result.
    """

    def __init__(self, source: Source, shard: Shard, salt: str) -> None:
        self._shard, self._salt = shard, (salt, shard.part)
        self._root = root_of_part(source, shard.part)
        self._is_loose = isinstance(part_of(source, shard.part), LooseSource)
        self._is_remote = bool(self._root and storage.is_remote(self._root.folder))
        self._stamps: dict[FileInfo, object] = {}
        self._files: dict[int, Sequence[FileInfo]] = {}

    def hash_shard(self) -> int | None:
        """Return the key of all records of the shard. A download or a plug-in clears the files' versions."""
        shard, root = self._shard, self._root
        if root is None or self._is_loose or not all(file.version for file in shard.files):
            return None
        return self._hash(
            [replace(one, uri=root.place(one.uri)) for one in shard.files], shard.start, shard.records
        )

    def hash_draft(self, draft: Draft) -> int | None:
        """Return the key of a draft whose media are files. Its name is left out, as in `hash_record`."""
        files = [one for one in draft.media if isinstance(one, FileInfo) and not isinstance(one, TarMember)]
        if len(files) < len(draft.media) or not (draft.files if draft.finish else files):
            return None
        return self._hash([*files, *draft.files], vars(draft.record) | {"source": None}, draft.view)

    def find_changed(self, keys: Collection[int]) -> set[int]:
        """Return the keys among `keys` of which a file has changed since the key was computed."""
        files = list({file for key in keys for file in self._files[key]})
        same = storage._concurrently(self._is_unchanged, files, files[0].uri) if files else []
        changed = {file for file, is_same in zip(files, same, strict=True) if not is_same}
        return {key for key in keys if not changed.isdisjoint(self._files[key])}

    def _hash(self, files: Sequence[FileInfo], *fields: object) -> int | None:
        if self._root is None:
            return None
        for file in (one for one in files if one not in self._stamps):
            self._stamps[file] = file.version or None if self._is_remote else _read_stamp(file)
        if None in (stamps := [self._stamps[file] for file in files]):
            return None
        named = [(self._root.name(file.uri), *list(vars(file).values())[1:]) for file in files]
        content = ascii([self._salt, fields, named, stamps])
        self._files[key := int.from_bytes(hashlib.sha256(content.encode()).digest()[:8])] = files
        return key

    def _is_unchanged(self, file: FileInfo) -> bool:
        if not self._is_remote or is_lost_row(file):
            return self._is_remote or _read_stamp(file) == self._stamps[file]
        try:
            return not name_in_archive(file) and has_version_of(file, storage.file_info(file.uri))
        except UserError:
            return False


def _read_stamp(file: FileInfo) -> tuple[int, ...] | None:
    """Return a local file's times, or None if the file differs from its listing.

    A listing keeps its versions when a source looks like a copy, even if a file's bytes differ.
    """
    if is_lost_row(file):
        return ()
    member = name_in_archive(file)
    try:
        status = os.stat(file.uri[: -len(member) - 1] if member else file.uri)
    except OSError:
        return None
    is_resized = not member and status.st_size != file.bytes
    if is_resized or parse_version(file.version)[0] not in (None, status.st_mtime_ns):
        return None
    # A version covers the inode, and allows for the network file systems that renumber inodes.
    return status.st_mtime_ns, status.st_ctime_ns, 0 if file.version else status.st_ino
