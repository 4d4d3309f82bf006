"""Split a listed shard into bundles, and identify each bundle without opening its files.

A *bundle* is a set of files that alone determines some consecutive records of a shard. Examples are an image
with its caption and sidecar, an edit's files, a page with its images, and a whole tar.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.layouts.groups import groups_of
from nextscale.jobs.ingest.sources.layouts.zips import name_in_archive
from nextscale.jobs.ingest.sources.listings.entries import (
    FileWithFacts,
    facts_of,
    has_version_of,
    is_lost_row,
)
from nextscale.jobs.ingest.sources.listings.stamps import parse_version
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS, is_page
from nextscale.jobs.ingest.sources.places import Root, root_of_part
from nextscale.jobs.ingest.sources.readers.pairs import group_files
from nextscale.jobs.ingest.sources.shards import NAMES_FILES, Shard

_SELF_CONTAINED = (
    kinds.WebDatasetSource,
    kinds.ParquetSource,
    kinds.CommonCatalogSource,
    kinds.TableSource,
    kinds.TextJsonlSource,
    kinds.MessagesSource,
    kinds.NemotronCcSource,
    kinds.MegaMathSource,
)
"""The kinds of source in which a whole shard is one bundle, because it lists every file that it reads."""


@dataclass(frozen=True, slots=True)
class _Bundle:
    files: Sequence[FileInfo]
    named: Sequence[FileInfo]
    """The files after which the bundle's records can be named."""
    records: int


class Bundles:
    """The bundles of one shard, in the order of their records. Some kinds of source have no bundles.

    `keys` has a 64-bit hash of each bundle's names, versions and facts, and of `salt`. A key is None if a
    file no longer matches the listing. The keys do not depend on the shard's number.
    """

    def __init__(self, source: kinds.Source, shard: Shard, salt: str) -> None:
        root = root_of_part(source, shard.part)
        self._shard, self._root = shard, root or Root("")
        self._is_remote = storage.is_remote(self._root.folder)
        self._salt = salt, shard.part, shard.start
        self._listed = {file.uri: file for file in shard.files}
        is_usable = root and len(self._listed) == len(shard.files)
        self._bundles = _split(kinds.part_of(source, shard.part), shard, self._root) if is_usable else []
        self._owners = {file.uri: number for number, one in enumerate(self._bundles) for file in one.named}
        self.keys = [self._compute_key(one) for one in self._bundles]

    def select(self, numbers: Sequence[int]) -> Shard:
        """Return the shard with only the files of some bundles."""
        chosen = [self._bundles[number] for number in numbers]
        names = {file.uri for one in chosen for file in one.files}
        files = tuple(file for file in self._shard.files if file.uri in names)
        return replace(
            self._shard, files=files, records=self._shard.records and sum(b.records for b in chosen)
        )

    def locate_rows(self, names: Sequence[str]) -> dict[int, range] | None:
        """Return each bundle's rows, given the rows' record names, or None if they do not fit the bundles."""
        found: dict[int, range] = {}
        last = 0
        for row, name in enumerate(names):
            while name and name not in self._owners:
                name = name.rpartition("#")[0]
            if not name or self._owners[name] < last:
                return None
            last = self._owners[name]
            found[last] = range(found[last].start if last in found else row, row + 1)
        return found

    def find_changed(self, numbers: Sequence[int]) -> set[int]:
        """Return the bundles among `numbers` whose keys may no longer describe their files."""

        def is_same(number: int) -> bool:
            bundle = self._bundles[number]
            if self._is_remote:
                return all(self._has_listed_version(self._listed[file.uri]) for file in bundle.files)
            return self._compute_key(bundle) == self.keys[number]

        same = storage._concurrently(is_same, numbers, self._root.folder)
        return {number for number, one in zip(numbers, same, strict=True) if not one}

    def _compute_key(self, bundle: _Bundle) -> int | None:
        stamps = [
            file.version or None if self._is_remote else self._read_stamp(file) for file in bundle.files
        ]
        if None in stamps:
            return None
        content = ascii(
            [self._salt, bundle.records, stamps, *([*vars(one).values()] for one in bundle.files)]
        )
        return int.from_bytes(hashlib.sha256(content.encode()).digest()[:8])

    def _read_stamp(self, file: FileInfo) -> tuple[int, ...] | None:
        """Return a local file's times, or None if the file differs from its listing.

        A listing keeps its versions when a source looks like a copy, even if a file's bytes differ.
        """
        if is_lost_row(file):
            return ()
        member = name_in_archive(file)
        try:
            status = os.stat(self._root.place(file.uri[: -len(member) - 1] if member else file.uri))
        except OSError:
            return None
        is_resized = not member and status.st_size != file.bytes
        if is_resized or parse_version(file.version)[0] not in (None, status.st_mtime_ns):
            return None
        # A version covers the inode, and allows for the network file systems that renumber inodes.
        return status.st_mtime_ns, status.st_ctime_ns, 0 if file.version else status.st_ino

    def _has_listed_version(self, file: FileInfo) -> bool:
        """Request an object's version from its store, and return whether the listing has that version."""
        if is_lost_row(file):
            return True
        if name_in_archive(file):
            return False
        try:
            now = storage.file_info(self._root.place(file.uri))
        except UserError:
            return False
        return has_version_of(file, now)


def _split(source: kinds.OneSource, shard: Shard, root: Root) -> list[_Bundle]:
    if kinds.fetch_of(source) or any(storage.is_absolute(file.uri) for file in shard.files):
        return []
    if isinstance(source, kinds.FolderSource):
        groups = groups_of(shard.files, VIDEOS if isinstance(source, kinds.VideoFolderSource) else PICTURES)
        return [_Bundle(one.media + one.captions + one.others, one.media, len(one.media)) for one in groups]
    if isinstance(source, kinds.PairsSource):
        if any("reason" in facts_of(file) and not is_lost_row(file) for file in shard.files):
            return []  # The reader separates such a file from its edit.
        listed = {replace(file, uri=root.place(file.uri)): file for file in shard.files}
        located = group_files(source, replace(shard, files=tuple(listed)))
        return [_Bundle(files, files, 1) for files in ([listed[file] for file in edit] for edit in located)]
    if isinstance(source, kinds.PageFolderSource):
        return list(_split_pages(shard, root))
    reads_others = isinstance(source, kinds.VideoTableSource) or shard.files[0].version.startswith(
        NAMES_FILES
    )
    is_whole = isinstance(source, _SELF_CONTAINED) and not reads_others
    return [_Bundle(shard.files, shard.files, shard.records)] if is_whole else []


def _split_pages(shard: Shard, root: Root) -> Iterator[_Bundle]:
    """Yield a bundle for each page and its images. Other pages are removed from the images' metadata."""
    images = defaultdict[str, list[FileInfo]](list)
    for file in shard.files:
        facts = facts_of(file)
        # The version of an image also covers the other pages of the shard that show it.
        version = file.version if storage.is_remote(root.folder) else ""
        for key in facts.get("paths", ()):
            own = FileWithFacts(file.uri, file.bytes, version, json.dumps({**facts, "paths": [key]}))
            while key := key.rpartition("#")[0]:  # Both the page's path and the address may contain a `#`.
                images[f"{root.folder}/{key.removeprefix('./')}"].append(own)
    for page in (file for file in shard.files if is_page(file.uri)):
        yield _Bundle([page, *sorted(images[root.place(page.uri)], key=lambda file: file.uri)], [page], 1)
