"""Define the index of a curated tar, which holds its documents and says where each image is stored.

The index of `<name>.tar` is the Parquet file `<name>.index`. A *whole* tar is an ordinary file. A *shared*
tar exists only as its index, which points into other tars of the home.
See docs/architecture.md#shared-images.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import struct
import tarfile
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import IO, NamedTuple, cast

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.formats import require_format

IMAGES = "shared-images"
"""The home's folder for the tars that belong to no single output."""
INDEX, DAMAGED = ".index", ".damaged"
PURGED = ".purged"
"""The suffix that a purge appends to a tar that cannot get an index. No job reuses such a tar."""
RESTORE = "Run the recipe again, which restores its images from the source"

_FORMAT = 1
_KEY = b"nextscale"
_TAR_PATH = re.compile(rf"(curated|{IMAGES})/.+\.tar")
_SCHEMA = pa.schema(
    [
        ("name", pa.string()),
        ("size", pa.int64()),
        ("sha256", pa.binary(32)),
        ("tar", pa.string()),
        ("tar_size", pa.int64()),
        ("offset", pa.int64()),
        ("content", pa.binary()),
    ]
)

_HEADER = struct.Struct("100s 24s 12s 12s 7s 357s")
"""A ustar header: the name, mode and owner, size, time, checksum, and the rest. Zeros fill each field."""
_MODE_AND_OWNER, _TIME = b"0000644\x000000000\x000000000", b"00000000000"
_TYPE_AND_MAGIC = b" " + tarfile.REGTYPE + bytes(tarfile.LENGTH_LINK) + tarfile.POSIX_MAGIC
_BLANK_CHECKSUM = sum(_HEADER.pack(b"", _MODE_AND_OWNER, b"", _TIME, b" " * 7, _TYPE_AND_MAGIC))
"""The sum of a header's bytes without its name and size. The checksum's own field counts as spaces."""


class DamagedTarError(UserError):
    """A tar or its index is missing or has changed. A failure of the network is not such an error."""


class Member(NamedTuple):
    """An image or a JSON document of a tar. Sizes and offsets are in bytes."""

    name: str
    size: int
    sha256: bytes
    tar: str | None = None
    """The URI of the file that has the bytes. It is None if `content` has them, or if they were pruned."""
    tar_size: int = 0
    offset: int = 0
    content: bytes | None = None

    @classmethod
    def of(cls, name: str, data: bytes) -> Member:
        """Describe the bytes of a member that is not stored yet."""
        return cls(name, len(data), hashlib.sha256(data).digest())

    @classmethod
    def holding(cls, name: str, data: bytes) -> Member:
        """Describe bytes, and keep them as the member's `content`."""
        return cls.of(name, data)._replace(content=data)

    @property
    def is_document(self) -> bool:
        """Whether the member is a JSON document, and not an image."""
        return self.name.endswith(".json")

    @property
    def is_pruned(self) -> bool:
        """Whether `nextscale clean --prune-images` has removed the image."""
        return self.tar is None and self.content is None

    def stored_as(self, other: Member) -> Member:
        """Return this member with the location of another member that has the same bytes."""
        return self._replace(tar=other.tar, tar_size=other.tar_size, offset=other.offset)


@dataclass(frozen=True)
class TarIndex:
    """The members of the tar `uri`, in order. `identity` stands for the tar in its output's hash."""

    uri: str
    members: Sequence[Member]
    identity: str = ""

    @property
    def tars(self) -> dict[str, int]:
        """The size of each file that the members are stored in, by its URI."""
        return {one.tar: one.tar_size for one in self.members if one.tar}

    def publish(self) -> None:
        """Write the index atomically. Its paths are relative to the home, so that the home can be moved."""
        home = find_home(self.uri)
        paths = {tar: "" if tar == self.uri else tar.removeprefix(f"{home}/") for tar in self.tars}
        columns = {name: [one[at] for one in self.members] for at, name in enumerate(_SCHEMA.names)}
        columns["tar"] = [one.tar and paths[one.tar] for one in self.members]
        header = json.dumps({"format": _FORMAT, "identity": self.identity})
        table, buffer = pa.table(columns, _SCHEMA.with_metadata({_KEY: header})), io.BytesIO()
        pq.write_table(table, buffer, compression="zstd", write_statistics=False, write_page_checksum=True)
        storage.publish_parts(with_suffix(self.uri, INDEX), [buffer.getvalue()])


def find_index(uri: str) -> TarIndex | None:
    """Read the index of a tar, or return None if the tar has no index.

    Raises:
        DamagedTarError: the index is damaged, or names a file outside the home.
        NewerFormatError: a newer release wrote the index.
    """
    if (data := storage.find_bytes(file := with_suffix(uri, INDEX))) is None:
        return None
    try:
        table = pq.ParquetFile(pa.BufferReader(data), page_checksum_verification=True).read(use_threads=False)
        header = json.loads(table.schema.metadata[_KEY])
        require_format(header["format"], _FORMAT, "the index of a tar", file)
        columns, home = table.select(_SCHEMA.names).to_pydict(), find_home(uri)
        uris = {path: _resolve_path(home, path) if path else uri for path in set(columns["tar"]) - {None}}
        columns["tar"] = map(uris.get, columns["tar"])
        return TarIndex(uri, list(map(Member._make, zip(*columns.values(), strict=True))), header["identity"])
    except (ValueError, TypeError, LookupError, OSError, pa.ArrowException) as error:
        mark_damaged(uri)
        fix = f"{RESTORE}. If only an earlier model has this output, delete the file"
        raise DamagedTarError("the index of a tar is damaged", file, fix) from error


def _resolve_path(home: str, path: str) -> str:
    if not _TAR_PATH.fullmatch(path):
        raise ValueError(f"{path!r} is not a tar of the home")
    return storage.join(home, path)


def index_files(uri: str, files: Sequence[tuple[str, bytes]], identity: str = "") -> TarIndex:
    """Build the index of a whole tar from its members' names and bytes."""
    members = lay_out([Member.of(*file) for file in files], uri)
    if not all(one.is_document for one in members):  # Otherwise the index would be a copy of the tar.
        members = [
            Member(*one[:3], content=data) if one.is_document else one
            for one, (_, data) in zip(members, files, strict=True)
        ]
    return TarIndex(uri, members, identity or hash_members(members))


def lay_out(members: Sequence[Member], uri: str) -> list[Member]:
    """Return the members with the offsets that `pack_files` gives them in the file `uri`."""
    located, end, size = [], 0, measure_tar(members)
    for one in members:
        located.append(Member(*one[:3], uri, size, end + tarfile.BLOCKSIZE))
        end += measure_member(one.size)
    return located


def measure_member(size: int) -> int:
    """Return the number of bytes that a tar member occupies: a header, and its content in whole blocks."""
    return tarfile.BLOCKSIZE + size + -size % tarfile.BLOCKSIZE


def measure_tar(members: Iterable[Member]) -> int:
    """Return the size in bytes of a whole tar with these members."""
    size = sum(measure_member(one.size) for one in members) + 2 * tarfile.BLOCKSIZE
    return size + -size % tarfile.RECORDSIZE


def hash_members(members: Iterable[Member]) -> str:
    """Return a hex hash of the members' names and contents, which does not depend on their locations."""
    return hashlib.sha256(b"".join(one.name.encode() + b"\0" + one.sha256 for one in members)).hexdigest()


def pack_files(files: Iterable[tuple[str, bytes]]) -> bytes:
    """Build a reproducible tar from names and bytes, with fixed times, owners and modes.

    The bytes are those that `tarfile` writes, which takes longer for a header than curation for a short text.

    Raises:
        ValueError: a name or a size does not fit into one header block, on which `lay_out` relies.
    """
    parts: list[bytes] = []
    for name, data in files:
        if len(name) > tarfile.LENGTH_NAME or len(data) >= 8**11:
            raise ValueError(f"{name!r} does not fit into a tar header")
        fields = name.encode("ascii"), b"%011o" % len(data)
        checksum = _BLANK_CHECKSUM + sum(b"".join(fields))
        header = _HEADER.pack(
            fields[0], _MODE_AND_OWNER, fields[1], _TIME, b"%06o" % checksum, _TYPE_AND_MAGIC
        )
        parts += header, data, bytes(-len(data) % tarfile.BLOCKSIZE)
    end = 2 * tarfile.BLOCKSIZE
    return b"".join([*parts, bytes(end + -(sum(map(len, parts)) + end) % tarfile.RECORDSIZE)])


def unpack_files(data: bytes) -> list[tuple[str, bytes]]:
    """Return the name and the bytes of each file in a tar. A damaged tar raises `tarfile.TarError`."""
    with open_checked_tar(io.BytesIO(data)) as tar:
        return [(one.name, cast(IO[bytes], tar.extractfile(one)).read()) for one in tar if one.isreg()]


def find_home(uri: str) -> str:
    """Return the home of a file in an output's `data` folder, which may be a link into another home."""
    if not storage.is_remote(uri) and os.path.islink(folder := uri.rpartition("/data/")[0]):
        other = os.path.realpath(folder).rpartition("/curated/")[0]
        if other and os.path.isdir(f"{other}/recipes"):
            return other
    return uri.rpartition("/curated/")[0]


def locate_image_folder(uri: str) -> str:
    """Return the folder `shared-images/<drop>` for an output's tar. One folder would be slow to list."""
    return storage.join(find_home(uri), IMAGES, uri.rpartition("/data/")[0].split("/")[-2])


def with_suffix(uri: str, suffix: str) -> str:
    """Return a file's URI with another extension."""
    return uri.rpartition(".")[0] + suffix


def mark_damaged(uri: str) -> None:
    """Leave a file beside a damaged tar, so that the next run restores its images."""
    with suppress(UserError, OSError):  # The home may be read-only.
        storage.publish_bytes(with_suffix(uri, DAMAGED), b"")


def is_intact(uri: str, size: int | None) -> bool:
    """Return whether a tar file exists, has the given size in bytes, and is not marked as damaged."""
    return (
        storage.exists(uri)
        and storage.file_info(uri).bytes == size
        and not storage.exists(with_suffix(uri, DAMAGED))
    )


def find_damaged(sizes: Mapping[str, int]) -> set[str]:
    """Return the files that are missing, do not have the given size, or are marked as damaged.

    This lists their folders, and reads no file.
    """
    folders = {uri.rpartition("/")[0] for uri in sizes}
    found = {file.uri: file.bytes for folder in folders for file in storage.list_files(folder)}
    return {
        uri for uri, size in sizes.items() if found.get(uri) != size or with_suffix(uri, DAMAGED) in found
    }
