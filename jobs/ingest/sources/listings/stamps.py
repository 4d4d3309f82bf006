"""Notice local files whose content changes although their name, size and modification time do not.

That happens when two files swap their names, or when a copy reserves the final size and restores the time.
Such a file has a new *stamp*: its inode and its status change time (ctime), which no program can set. A stamp
cannot simply be part of a listing, because copying a project changes all stamps. So the stamps are kept in a
table of their own, and a file's version changes only if its stamp shows that it may have been replaced:

- If other files have kept their stamps, every file with a new stamp gets a new version.
- If all stamps are new, the source was probably copied, or its permissions were changed. A file then keeps
  its version if it has the recorded checksum, or, without a recorded checksum, if it has a new inode.

A needless new version costs one more reading of the file, because later stages compare content.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.manifest import read_table, table_bytes
from nextscale.jobs.ingest.sources.places import Root

CHECKSUM_FILES = 2_000
CHECKSUM_BYTES = 64 << 20
"""The maximum total size of a source's files that are checksummed to tell copied from replaced files.

`CHECKSUM_FILES` limits their number. The smallest files are chosen, so that listing stays quick.
"""

_VERSION = re.compile(r"(?P<modified>\d{1,20})(?::(?P<revision>\d+\.\d+))?(?:\+.*)?")

_FORMAT_KEY = b"nextscale.format"
_FORMAT = 1
_SCHEMA = pa.schema(
    [
        ("name", pa.string()),
        ("bytes", pa.int64()),
        ("modified", pa.string()),
        ("inode", pa.uint64()),
        ("ctime", pa.int64()),
        ("checksum", pa.string()),
        ("revision", pa.string()),
    ],
    {_FORMAT_KEY: str(_FORMAT)},
)

_Key = tuple[str, int, str]
"""The name, size and modification time of a file."""


class _Stamp(NamedTuple):
    inode: int
    ctime: int
    checksum: str | None = None
    revision: str = ""
    """The suffix that is appended to the file's version. It is empty until the file is first replaced."""


def revise_versions(files: Sequence[FileInfo], root: Root, uri: str, *, record: bool) -> list[FileInfo]:
    """Return the files of a local source, with a new version for each file that may have been replaced.

    Args:
        files: the files, identified by location, each with its modification time as its version.
        root: the source's folder.
        uri: the URI of the table of stamps. If there is no table yet, all files keep their versions.
        record: whether to update the table.

    Raises:
        NewerFormatError: a newer release wrote the table.
    """
    recorded = _read_stamps(uri)
    keys = [(root.name(file.uri), file.bytes, file.version) for file in files]
    found = {key: stamp for key, file in zip(keys, files, strict=True) if (stamp := _find_stamp(file.uri))}
    stamps = _compare_stamps(recorded, found, root)
    if record:
        _add_checksums(stamps, root)
        # Earlier rows stay, because a file may come back with an earlier size and time but other content.
        if (updated := recorded | stamps) != recorded:
            _write_stamps(uri, updated)
    revisions = {key: stamp.revision for key, stamp in stamps.items() if stamp.revision}
    return [
        replace(file, version=f"{file.version}:{revisions[key]}") if key in revisions else file
        for key, file in zip(keys, files, strict=True)
    ]


def read_stamped_files(uri: str) -> set[FileInfo]:
    """Return the files in a table of stamps by name, with the versions that `revise_versions` gave them."""
    return {
        FileInfo(name, size, f"{modified}:{stamp.revision}" if stamp.revision else modified)
        for (name, size, modified), stamp in _read_stamps(uri).items()
    }


def parse_version(version: str) -> tuple[int | None, str | None]:
    """Parse a listed file version into its modification time and revision. A missing part is None."""
    parts = _VERSION.fullmatch(version)
    return (int(parts["modified"]), parts["revision"]) if parts else (None, None)


def _compare_stamps(
    recorded: Mapping[_Key, _Stamp], found: Mapping[_Key, _Stamp], root: Root
) -> dict[_Key, _Stamp]:
    """Compare each file's inode and ctime (its stamp) with the recorded values, and return the new stamps.

    A file that may have been replaced gets a new `revision`, the suffix of its version. Unchanged files keep
    their recorded checksum and revision.
    """
    inodes = {(size, modified, stamp.inode) for (_, size, modified), stamp in recorded.items()}

    def has_known_inode(key: _Key) -> bool:
        return (*key[1:], found[key].inode) in inodes

    def is_untouched(key: _Key) -> bool:
        # Some network file systems renumber inodes, so only the inode of a similar file shows a rename.
        before, now = recorded[key], found[key]
        return now.ctime == before.ctime and (now.inode == before.inode or not has_known_inode(key))

    def is_copy(key: _Key) -> bool:
        checksum = recorded[key].checksum
        return checksum == _compute_checksum(root.place(key[0])) if checksum else not has_known_inode(key)

    known = [key for key in found if key in recorded]
    unchanged = set(filter(is_untouched, known)) or set(filter(is_copy, known))
    stamps = dict(found)
    for key in known:
        now = found[key]
        if key in unchanged:
            stamps[key] = _Stamp(now.inode, now.ctime, recorded[key].checksum, recorded[key].revision)
        else:
            stamps[key] = _Stamp(now.inode, now.ctime, None, f"{now.ctime}.{now.inode}")
    return stamps


def _add_checksums(stamps: dict[_Key, _Stamp], root: Root) -> None:
    total = 0
    for key in sorted(stamps, key=lambda key: key[1])[:CHECKSUM_FILES]:
        name, size, _ = key
        total += size
        if total > CHECKSUM_BYTES:
            return
        if stamps[key].checksum is None:
            stamps[key] = stamps[key]._replace(checksum=_compute_checksum(root.place(name)))


def _compute_checksum(path: str) -> str | None:
    """Return a short checksum of a file, or None if it is unreadable, which a later stage will report."""
    try:
        # Reading a device file might never end.
        return storage.sha256(path)[:16] if os.path.isfile(path) else None
    except UserError, OSError:
        return None


def _find_stamp(path: str) -> _Stamp | None:
    try:
        status = os.stat(path)
    except FileNotFoundError, NotADirectoryError:
        return None
    return _Stamp(status.st_ino, status.st_ctime_ns)


def _read_stamps(uri: str) -> dict[_Key, _Stamp]:
    if not storage.exists(uri):
        return {}
    try:
        table = read_table(uri)
    except pa.ArrowInvalid:  # A damaged table must not stop discovery, which writes a new table.
        return {}
    require_format(int(table.schema.metadata[_FORMAT_KEY]), _FORMAT, "the table of file stamps", uri)
    rows = zip(*(table[name].to_pylist() for name in _SCHEMA.names), strict=True)
    return {(name, size, modified): _Stamp(*stamp) for name, size, modified, *stamp in rows}


def _write_stamps(uri: str, stamps: Mapping[_Key, _Stamp]) -> None:
    columns = zip(*((*key, *stamp) for key, stamp in stamps.items()), strict=True)
    table = pa.table(dict(zip(_SCHEMA.names, columns, strict=True)), schema=_SCHEMA)
    storage.publish_bytes(uri, table_bytes(table))
