"""Read curated documents. `CuratedTar` is the only reader, whether a tar is whole or shared.

With an index, documents need no access to the tar, and an image is fetched only when it is used. A tar
without an index, such as a small one, is scanned. Every image is verified when it is read, against the
checksum in the index or else in its document.
"""

from __future__ import annotations

import hashlib
import json
import tarfile
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from typing import IO, Any, cast

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import END_MARKER, open_checked_tar
from nextscale.infra.outputs.document import Document, ImageSegment, format_id
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.tar_index import (
    INDEX,
    RESTORE,
    DamagedTarError,
    Member,
    TarIndex,
    find_index,
    mark_damaged,
    unpack_files,
    with_suffix,
)

Media = Mapping[str, bytes]
"""The original bytes of a document's media files, keyed by tar member name."""

_MAX_AHEAD_BYTES = 16 << 20
_MAX_GAP_BYTES = 16 << 10
"""The largest distance between two members that one request fetches together."""


class CuratedTar:
    """A tar of an output's manifest. Iterating over it yields each document with its media files.

    Reading raises `DamagedTarError` if a file is missing or has changed. In a tar without an index, a
    damaged header or document raises `tarfile.TarError` or `ValueError` instead.
    """

    def __init__(self, folder: str, path: str) -> None:
        self.uri, self._path = storage.join(folder, path), path
        self._lock, self._ahead = threading.Lock(), dict[str, bytes]()
        self._next, self._bytes_in_order = 0, 0
        self._moved: dict[bytes, Member] = {}

    @cached_property
    def index(self) -> TarIndex | None:
        """The tar's index, or None if it has none."""
        return find_index(self.uri)

    @cached_property
    def members(self) -> Sequence[Member]:
        """The images and documents in order. Without an index, only the images have checksums."""
        return self.index.members if self.index else list(self._scan(with_images=False))

    def __iter__(self) -> Iterator[tuple[Document, Media]]:
        """Yield each document with its media files, holding only a few images in memory at a time."""
        images: dict[str, Member] = {}
        for member in self.index.members if self.index else self._scan(with_images=True):
            if not member.is_document:
                images[member.name] = member
                continue
            document = Document.model_validate_json(self.read(member))
            named = {one.member for one in document.segments if isinstance(one, ImageSegment)}
            if named != images.keys():
                name = format_id(document.sample_id)
                raise ValueError(
                    f"{self._path}: document {name} names {named}, but the tar has {set(images)}"
                )
            yield document, StoredMedia(images, self.read)
            images = {}

    def iter_files(self) -> Iterator[tuple[str, bytes]]:
        """Yield the name and the bytes of every member."""
        for member in self.index.members if self.index else self._scan(with_images=True):
            yield member.name, self.read(member)

    def iter_documents(self) -> Iterator[Document]:
        """Yield each document, without reading its media files."""
        for member in self.index.members if self.index else self._scan(with_images=False):
            if member.is_document:
                yield Document.model_validate_json(self.read(member))

    def find(self, name: str) -> Member | None:
        """Return the member with a name, which may lack its extension, or None if there is none."""
        return self._by_name.get(name)

    def read_document(self, sample_id: int, span: tuple[int, int] | None = None) -> tuple[Document, Media]:
        """Read one document, or raise a `KeyError` if the tar lacks it.

        `span` is the offset and the length of the document's members. Without an index, it saves a scan.
        """
        name = f"{format_id(sample_id)}.json"
        if span and not self.index:
            return self._read_span(name, *span)
        document = Document.model_validate_json(self.read(self._by_name[name]))
        names = (one.member for one in document.segments if isinstance(one, ImageSegment))
        return document, StoredMedia({one: self._by_name[one] for one in names}, self.read)

    def read(self, member: Member) -> bytes:
        """Return a member's bytes."""
        if member.content is not None:
            return read_stored(member)
        self.require_stored(member)
        try:
            if self._moved or not (self.index and storage.is_remote(self.uri)):
                return read_stored(self._moved.get(member.sha256, member))
            with self._lock:
                return _verify(member, self._read_ahead(member))
        except DamagedTarError:
            # `clean` may have moved the image since the index was read.
            latest = find_index(self.uri)
            self._moved = {one.sha256: one for one in latest.members if one.tar} if latest else {}
            if member.sha256 not in self._moved:
                raise
            return read_stored(self._moved[member.sha256])

    def require_stored(self, member: Member) -> str:
        """Return the URI of the file that has an image, or raise a `UserError` if the image was pruned."""
        if member.tar is None:
            what = f"{member.name} has left the dataset, and `nextscale clean --prune-images` has removed it"
            raise UserError(what, self.uri, "Use the home's current data")
        return member.tar

    def _read_span(self, name: str, offset: int, size: int) -> tuple[Document, Media]:
        """Read the document `name` and its images from a byte range of a tar without an index."""
        data = read_stored(Member(name, size, b"", self.uri, 0, offset))
        try:
            files = dict(unpack_files(data + END_MARKER))
            document = Document.model_validate_json(text := files.pop(name))
        except (tarfile.TarError, ValueError, KeyError) as error:
            raise _report_damage(self.uri, name) from error
        images = [Member(key, len(image), b"", self.uri, content=image) for key, image in files.items()]
        return document, {one.name: read_stored(one) for one in _add_checksums(images, text)}

    def _read_ahead(self, member: Member) -> bytes:
        """Fetch a member from an object store, and read further ahead the longer reads stay in order."""
        at = self._positions[member.name]
        self._bytes_in_order = (self._bytes_in_order if at == self._next else 0) + member.size
        self._next = end = at + 1
        if member.name not in self._ahead:
            room = min(self._bytes_in_order // 2, _MAX_AHEAD_BYTES)
            while end < len(self._stored) and (room := room - self._stored[end].size) >= 0:
                end += 1
            fetched = storage._concurrently(_fetch, _group_neighbours(self._stored[at:end]), self.uri)
            self._ahead = {name: data for some in fetched for name, data in some.items()}
        return self._ahead.pop(member.name)

    @cached_property
    def _stored(self) -> list[Member]:
        return [one for one in self.members if one.tar]

    @cached_property
    def _positions(self) -> dict[str, int]:
        return {one.name: at for at, one in enumerate(self._stored)}

    @cached_property
    def _by_name(self) -> dict[str, Member]:
        return {name: one for one in self.members for name in (one.name.rpartition(".")[0], one.name)}

    def _scan(self, with_images: bool) -> Iterator[Member]:
        """Yield the members in order. Images wait for the document behind them, which has their checksums."""
        images: list[Member] = []
        with (
            storage.open_input(self.uri) as stream,
            open_checked_tar(stream, "r|" if with_images else "r:") as tar,
        ):
            for header in (one for one in tar if one.isreg()):
                member = Member(header.name, header.size, b"", self.uri, 0, header.offset_data)
                if with_images or member.is_document:
                    member = member._replace(content=cast(IO[bytes], tar.extractfile(header)).read())
                if member.is_document:
                    yield from (*_add_checksums(images, member.content or b""), member)
                    images = []
                else:
                    images.append(member)
        yield from images


class StoredMedia(Mapping[str, bytes]):
    """A document's media files, each of which is read when it is accessed."""

    def __init__(self, members: Mapping[str, Member], read: Callable[[Member], bytes]) -> None:
        self.members, self._read = members, read

    def __getitem__(self, name: str) -> bytes:
        return self._read(self.members[name])

    def __iter__(self) -> Iterator[str]:
        return iter(self.members)

    def __len__(self) -> int:
        return len(self.members)


class StoredImages(Sequence[bytes]):
    """A list of images whose checksums are known. Each image is read when it is accessed."""

    def __init__(self, members: Iterable[Member]) -> None:
        self.members = list(members)

    def __getitem__(self, at: Any) -> Any:
        return StoredImages(self.members[at]) if isinstance(at, slice) else read_stored(self.members[at])

    def __len__(self) -> int:
        return len(self.members)


def read_stored(member: Member) -> bytes:
    """Read a member from its file, or raise `DamagedTarError` if the file is missing or has changed.

    The member's `sha256` may be only the first bytes of the checksum.
    """
    if member.content is not None:
        return _verify(member, member.content) if member.tar else member.content
    return _verify(member, _fetch([member])[member.name])


def _add_checksums(images: Sequence[Member], document: bytes) -> Sequence[Member]:
    """Return the images with the checksums that their JSON document states."""
    with suppress(ValueError, LookupError, TypeError):  # The reader of an invalid document reports it.
        segments = json.loads(document)["segments"] if images else ()
        checksums = {one["member"]: bytes.fromhex(one["sha256"]) for one in segments if "member" in one}
        return [one._replace(sha256=checksums.get(one.name, b"")) for one in images]
    return images


def _group_neighbours(members: Sequence[Member]) -> list[list[Member]]:
    groups: list[list[Member]] = []
    for one in sorted(members, key=lambda one: (one.tar, one.offset)):
        last = groups[-1][-1] if groups else None
        if not last or last.tar != one.tar or one.offset > last.offset + last.size + _MAX_GAP_BYTES:
            groups.append([])
        groups[-1].append(one)
    return groups


def _fetch(members: Sequence[Member]) -> dict[str, bytes]:
    """Read neighbouring members of one file with a single request."""
    uri, start, end = str(members[0].tar), members[0].offset, members[-1].offset + members[-1].size
    try:
        data = storage.read_range(uri, start, end - start)
    except UserError as error:
        if not storage.exists(uri):
            raise DamagedTarError("a tar of curated images is missing", uri, RESTORE) from error
        if storage.file_info(uri).bytes >= end:
            raise
        data = b""  # A store refuses a range beyond the end of a truncated file.
    return {one.name: data[one.offset - start : one.offset - start + one.size] for one in members}


def _verify(member: Member, data: bytes) -> bytes:
    if member.sha256 and not hashlib.sha256(data).digest().startswith(member.sha256):
        raise _report_damage(str(member.tar), member.name)
    return data


def _report_damage(uri: str, name: str) -> DamagedTarError:
    """Mark a tar as damaged, and return the error that names it and its changed member."""
    mark_damaged(uri)
    return DamagedTarError(f"the tar is damaged: {name} has changed", uri, _advise(uri))


def _advise(uri: str) -> str:
    """Return the advice for a damaged tar. A run restores only the images that an index lists."""
    if uri.split("/")[-2:-1] != ["data"] or storage.exists(with_suffix(uri, INDEX)):
        return RESTORE
    return f"Remove the folder {uri.rpartition('/data/')[0]}, then run the recipe again"


def iter_documents(folder: str) -> Iterator[Document]:
    """Yield the documents of a finished output, without reading their media files."""
    for path in read_manifest(folder).paths(".tar"):
        yield from CuratedTar(folder, path).iter_documents()
