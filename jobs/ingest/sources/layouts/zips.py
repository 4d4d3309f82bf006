"""Read untrusted zip files in place, like folders. A member is a file named `archive.zip#path`.

The listing stores where each member starts, so the directory of an archive is read only once. Nothing is
unpacked to the disk, so no member's name can reach the disk. No member is inflated beyond the size that it
declares.
"""

from __future__ import annotations

import bz2
import lzma
import struct
import zipfile
import zlib
from collections.abc import Callable, Iterator
from typing import IO, NamedTuple

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.files import why_damaged
from nextscale.jobs.ingest.sources.listings.entries import facts_of, with_facts

_HEADER = struct.Struct("<4s22xHH")
"""The layout of a member's local header: the signature, and the lengths of the name and the extra field."""

_SIGNATURE = b"PK\3\4"
_DESCRIPTOR_BYTES = (0, 12, 16, 20, 24)
"""The possible sizes of the record with a checksum and sizes that may follow a member's data."""

_USUAL_HEADER_BYTES = 1024
_ENCRYPTED, _UTF8 = 0x1, 0x800
_METHODS = (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED, zipfile.ZIP_BZIP2, zipfile.ZIP_LZMA)
_LZMA_MEMORY = 1 << 30


class DamagedZipError(Exception):
    """The error for a zip file or member whose bytes cannot be decoded. The message says why."""


class _Member(NamedTuple):
    name: str
    offset: int
    packed_bytes: int
    method: int
    crc: int


def members(archive: FileInfo, warn: Callable[[str], None] = lambda _: None) -> list[FileInfo]:
    """List all files in a zip archive, including the junk files that tools and operating systems leave.

    A member that cannot be read is listed too, with a rejection `reason` in its metadata. `warn` gets a
    message if the archive has members that its directory does not list.

    Raises:
        DamagedZipError: the archive's directory cannot be read.
    """
    with storage.open_input(archive.uri) as stream:
        try:
            infos = sorted(zipfile.ZipFile(stream).infolist(), key=lambda info: info.header_offset)
        except Exception as error:
            raise DamagedZipError(why_damaged(error, "as a zip file")) from error
        if _has_unlisted_members(stream, infos, archive.bytes):
            warn(
                f"{archive.uri.rpartition('/')[2]} is damaged: its directory lists only {len(infos):,} of "
                "its members, and the others are not read. Download it again, or repair it with `zip -FF`"
            )
    return list(_members(archive, infos))


def name_in_archive(file: FileInfo) -> str | None:
    """Return a zip member's path inside its archive, or None if the file is not a zip member."""
    stored = facts_of(file).get("zip")
    return _Member(*stored).name if stored else None


def read_file(file: FileInfo, limit: int | None = None) -> bytes:
    """Read a zip member or a plain file, up to `limit` bytes if that is given.

    Raises:
        DamagedZipError: the member is damaged, or cannot be unpacked.
    """
    size, facts = file.bytes if limit is None else min(file.bytes, limit), facts_of(file)
    if "zip" not in facts:
        return storage.read_bytes(file.uri) if limit is None else storage.read_range(file.uri, 0, size)
    if "reason" in facts:
        raise DamagedZipError(facts["detail"])
    member = _Member(*facts["zip"])
    # No compression method doubles the size of its input. The extra MB is for bzip2, which needs a whole
    # block of up to 900 kB before it produces any output.
    packed = _read_compressed(
        file.uri[: -len(member.name) - 1], member, min(member.packed_bytes, 2 * size + (1 << 20))
    )
    try:
        data = _inflate(packed, member.method, size) if size else b""
    except Exception as error:
        raise DamagedZipError(why_damaged(error, "from the zip file")) from error
    if len(data) != size or (size == file.bytes and zlib.crc32(data) != member.crc):
        raise DamagedZipError("the content does not match its size and checksum in the zip file")
    return data


def _has_unlisted_members(stream: IO[bytes], infos: list[zipfile.ZipInfo], size: int) -> bool:
    """Return whether a member starts before the first or after the last of the listed members.

    `zipfile` reads the last directory in a file, and does not count its entries. So it notices neither
    concatenated zip files, nor a cut after an inner zip file, nor an entry that swallows the later ones.
    """

    def read_at(position: int, length: int) -> bytes:
        stream.seek(min(max(position, 0), size))
        return stream.read(length)

    if (not infos or infos[0].header_offset > 0) and read_at(0, len(_SIGNATURE)) == _SIGNATURE:
        return True
    if not infos or len(header := read_at(infos[-1].header_offset, _HEADER.size)) < _HEADER.size:
        return False
    end = infos[-1].header_offset + _HEADER.size + sum(_HEADER.unpack(header)[1:]) + infos[-1].compress_size
    following = read_at(end, max(_DESCRIPTOR_BYTES) + len(_SIGNATURE))
    return any(following.startswith(_SIGNATURE, start) for start in _DESCRIPTOR_BYTES)


def _members(archive: FileInfo, infos: list[zipfile.ZipInfo]) -> Iterator[FileInfo]:
    end = 0
    for info in infos:
        name = _name(info)
        if not name or name.endswith("/"):
            continue
        member = _Member(name, info.header_offset, info.compress_size, info.compress_type, info.CRC)
        file = with_facts(FileInfo(f"{archive.uri}#{name}", info.file_size, archive.version), zip=[*member])
        after = member.offset + _HEADER.size + member.packed_bytes
        # Overlapping members are how a zip bomb claims terabytes in a small archive.
        if member.offset < end or after > archive.bytes:
            yield with_facts(file, reason="damaged", detail="overlaps another member, or the zip file's end")
            continue
        end = after
        if info.flag_bits & _ENCRYPTED or member.method not in _METHODS:
            how = "encrypted" if info.flag_bits & _ENCRYPTED else f"compressed with method {member.method}"
            file = with_facts(file, reason="unsupported_format", detail=f"{how}; unpack the zip file")
        yield file


def _name(info: zipfile.ZipInfo) -> str:
    """Return a zip member's path, correcting macOS's unflagged UTF-8 and some Windows tools' backslashes."""
    name = info.filename
    if not info.flag_bits & _UTF8:
        try:
            name = name.encode("cp437").decode()
        except UnicodeError:
            name = info.filename
    return name.replace("\\", "/").removeprefix("./")


def _read_compressed(archive: str, member: _Member, length: int) -> bytes:
    """Read the first `length` compressed bytes of a zip member, usually with a single request."""
    data = storage.read_range(archive, member.offset, _USUAL_HEADER_BYTES + length)
    if len(data) < _HEADER.size or not data.startswith(_SIGNATURE):
        raise DamagedZipError(f"no member at byte {member.offset} of the zip file")
    start = _HEADER.size + sum(_HEADER.unpack_from(data)[1:])
    if start > _USUAL_HEADER_BYTES:
        return storage.read_range(archive, member.offset + start, length)
    return data[start : start + length]


def _inflate(packed: bytes, method: int, size: int) -> bytes:
    """Decompress a zip member to at most `size` bytes. `zipfile` would not limit bzip2 and LZMA."""
    if method == zipfile.ZIP_DEFLATED:
        return zlib.decompressobj(-zlib.MAX_WBITS).decompress(packed, size)
    if method == zipfile.ZIP_BZIP2:
        return bz2.BZ2Decompressor().decompress(packed, size)
    if method == zipfile.ZIP_LZMA:
        # A zip's LZMA data has four bytes of its own, then the properties of an .lzma file, but no size
        # field.
        alone = packed[4:9] + b"\xff" * 8 + packed[9:]
        return lzma.LZMADecompressor(lzma.FORMAT_ALONE, _LZMA_MEMORY).decompress(alone, size)
    return packed[:size]
