"""Find the images that a home already stores, by their checksums.

Shapes: N is the number of distinct images.
"""

from __future__ import annotations

import hashlib
import tarfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

import numpy as np

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.infra.outputs.manifest import FileEntry
from nextscale.jobs.common.formats.tar_index import (
    DamagedTarError,
    Member,
    TarIndex,
    find_damaged,
    find_index,
    hash_members,
    index_files,
    pack_files,
    unpack_files,
)
from nextscale.jobs.common.formats.tar_reader import StoredMedia, read_stored

_ROW = np.dtype([("sha256", "S32"), ("size", "i8"), ("tar", "i4"), ("offset", "i8")])
_INDEXES_PER_BATCH = 40


class KnownImages:
    """The locations of the images in some indexes, except in damaged tars. The first index takes precedence.

    An image takes 52 bytes, in arrays that the Ray workers of a machine share.
    """

    def __init__(self, indexes: Iterable[TarIndex] = ()) -> None:
        self.identities: dict[str, str] = {}
        """The file checksum of each tar from before sharing, by `hash_members`. An equal tar reuses it."""
        numbers, parts = dict[tuple[str, int], int](), [np.empty(0, _ROW)]
        for index in indexes:
            if (members := hash_members(index.members)) != index.identity:
                self.identities.setdefault(members, index.identity)
            rows = [
                (one.sha256, one.size, numbers.setdefault((one.tar, one.tar_size), len(numbers)), one.offset)
                for one in index.members
                if one.tar and not one.is_document
            ]
            parts.append(np.array(rows, _ROW))
        self._tars, found = list(numbers), np.concatenate(parts)
        damaged = find_damaged(sizes := dict(self._tars))
        intact = [
            at for at, (uri, size) in enumerate(self._tars) if uri not in damaged and sizes[uri] == size
        ]
        found = found[np.isin(found["tar"], intact)]
        self._keys_N, first_N = np.unique(found["sha256"], return_index=True)
        self._sizes_N, self._tars_N, self._offsets_N = (
            found[name][first_N] for name in ("size", "tar", "offset")
        )

    @property
    def size(self) -> int:
        """The total size of the images in bytes."""
        return int(self._sizes_N.sum())

    def find(self, sha256: bytes, name: str = "") -> Member | None:
        """Return the location of the image with a checksum, as a member called `name`, or else None."""
        at = int(self._keys_N.searchsorted(sha256))
        if self._keys_N[at : at + 1].tobytes() != sha256:
            return None
        tar, size = self._tars[self._tars_N[at]]
        return Member(name, int(self._sizes_N[at]), sha256, tar, size, int(self._offsets_N[at]))

    def find_members(self, document: Document) -> dict[str, Member]:
        """Return the locations of a document's known images, by member name."""
        images = [one for one in document.segments if isinstance(one, ImageSegment)] if self._tars else []
        found = (self.find(bytes.fromhex(one.sha256), one.member) for one in images)
        return {one.name: one for one in found if one}

    def find_media(self, document: Document) -> StoredMedia | None:
        """Return a document's media files without reading them, or None unless all of them are known."""
        found = self.find_members(document)
        is_complete = all(one.member in found for one in document.segments if isinstance(one, ImageSegment))
        return StoredMedia(found, read_stored) if is_complete else None


def read_indexes(tars: Sequence[str], *, skip_damaged: bool = False) -> Iterator[TarIndex]:
    """Yield the index of each tar that has one, reading a few at a time.

    Raises:
        DamagedTarError: an index is damaged, and `skip_damaged` is not set.
    """

    def read(uri: str) -> TarIndex | None:
        try:
            return find_index(uri)
        except DamagedTarError:
            if not skip_damaged:
                raise
            return None

    for start in range(0, len(tars), _INDEXES_PER_BATCH):
        yield from filter(
            None, storage._concurrently(read, tars[start : start + _INDEXES_PER_BATCH], tars[0])
        )


def add_index(uri: str, entry: FileEntry) -> None:
    """Read a whole tar that has no index, and write one. A tar that differs from its entry gets none."""
    data = storage.find_bytes(uri) or b""
    with suppress(tarfile.TarError):
        if (
            hashlib.sha256(data).hexdigest() == entry.sha256
            and pack_files(files := unpack_files(data)) == data
        ):
            index_files(uri, files, entry.identity).publish()
