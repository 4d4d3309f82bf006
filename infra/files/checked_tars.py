"""Open tars so that damage raises an error, where `tarfile` would stop or skip members in silence.

`tarfile` takes a missing or invalid header for the end of the archive, and has no supported hook to change
that. So it gets a file object that follows the tar's structure itself, and that raises an error as soon as
`tarfile` asks for a damaged part. All members before the damage are read as usual.
"""

from __future__ import annotations

import io
import re
import tarfile
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import IO, Literal, cast

_BLOCK = 512
_RECORD = 20 * _BLOCK
"""The unit to which most programs pad a tar."""

END_MARKER = bytes(2 * _BLOCK)
"""The bytes that end a tar."""

_PAX_TYPES = (b"x", b"X", b"g")
_EXTENSION_TYPES = (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK, *_PAX_TYPES)
"""The types of the headers that hold a long name or other attributes for the next header."""

_MAX_EXTENSION_BYTES = 1 << 20
"""The maximum size of a long name or an extended header, which `tarfile` reads into memory whole."""
_MAX_EXTENSIONS = 64
"""The maximum number of extended headers of one member. `tarfile` reads them recursively."""

_PAX_RECORD = re.compile(rb"(\d{1,20}) ([^=]+)=")
_SPARSE_CONTINUES, _SPARSE_MAP_CONTINUES = 482, 504
"""The positions of the flag that announces another block of a sparse map, in a header and in such a block."""


@contextmanager
def open_checked_tar(stream: IO[bytes], mode: Literal["r:", "r|"] = "r:") -> Iterator[tarfile.TarFile]:
    """Open an uncompressed tar, with random access (`r:`) or as a stream (`r|`).

    Concatenated tars are read as one.

    Raises:
        tarfile.ReadError: the tar is damaged. This is raised on opening, or while reading inside the context.
    """
    file = _CheckedFile(stream) if mode == "r:" else _CheckedStream(stream)
    with tarfile.open(fileobj=cast(IO[bytes], file), mode=mode, ignore_zeros=True) as tar:
        yield tar
        # `tarfile` also skips a member whose attributes it cannot interpret.
        if file.scanner.has_ended and (found := len(tar.getmembers())) != file.scanner.members:
            raise tarfile.ReadError(f"{found} of {file.scanner.members} headers are readable")


def find_end(header: tarfile.TarInfo) -> int:
    """Return the position in its tar at which a member ends, including its padding."""
    size = sum(length for _, length in cast(list[tuple[int, int]], header.sparse or [(0, header.size)]))
    return header.offset_data + (_pad(size) if _has_content(header) else 0)


class _Scanner:
    """A parser that follows a tar from header to header, and raises `tarfile.ReadError` at any damage."""

    def __init__(self, read: Callable[[int], bytes]) -> None:
        self._read = read
        self._position = 0
        self.members = 0
        self.has_ended = False

    def iter_parts(self) -> Iterator[bytes | int]:
        """Yield the tar's parts in order, each after it has been checked.

        A part is either bytes that the scanner has read, or a number of bytes of content. The caller must
        move past that content before it asks for the next part.
        """
        start, zeros, last_block, hole = 0, 0, b"", None
        while (block := self._take(_BLOCK)) or not zeros:
            if block == END_MARKER[:_BLOCK]:
                zeros += _BLOCK
                yield block
                continue
            position = self._position - len(block)
            if zeros and _is_end_padding(zeros, position - start):
                start = position
            elif zeros:
                # The members after a hole are intact, so the error waits until they have been read.
                hole = hole or (zeros, position - zeros)
            zeros = 0
            last_block = yield from self._scan_member(block)
        # A download that reserved its space and then stopped is all zeros from the middle of a member on.
        if last_block == END_MARKER[:_BLOCK] and zeros >= len(END_MARKER) + _RECORD:
            hole = hole or (zeros, self._position - zeros)
        if hole:
            raise tarfile.ReadError(f"{hole[0]} zeros in place of members from byte {hole[1]} on, noticed")
        self.has_ended = True

    def _scan_member(self, block: bytes) -> Generator[bytes | int, None, bytes]:
        """Yield the parts of the member that starts with a block, and return its content's last block."""
        headers, size = self._read_headers(block)
        self.members += 1
        yield headers
        if not size:
            return b""
        if size > _BLOCK:
            self._position += _pad(size) - _BLOCK
            yield _pad(size) - _BLOCK
        if last_block := self._take(_BLOCK):
            yield last_block
        if len(last_block) < _BLOCK:
            raise tarfile.ReadError("unexpected end of data")
        return last_block

    def _read_headers(self, block: bytes) -> tuple[bytes, int]:
        """Read all headers of a member, given their first block. Return them, and the size of the content."""
        parts, attributes = [block], dict[bytes, bytes]()
        while (header := _parse_header(block)).type in _EXTENSION_TYPES:
            if not 0 <= header.size <= _MAX_EXTENSION_BYTES:
                raise tarfile.ReadError(f"a name of {header.size} bytes")
            if len(parts) > 2 * _MAX_EXTENSIONS:
                raise tarfile.ReadError("too many extended headers")
            extension, block = self._take(_pad(header.size)), self._take(_BLOCK)
            parts += (extension, block)
            if block and header.type in _PAX_TYPES:
                attributes |= _parse_pax_records(extension)
        continues = header.type == tarfile.GNUTYPE_SPARSE and block[_SPARSE_CONTINUES]
        while continues:
            parts.append(block := self._take(_BLOCK))
            if len(block) < _BLOCK or len(parts) * _BLOCK > _MAX_EXTENSION_BYTES:
                raise tarfile.ReadError("a truncated or endless sparse map")
            continues = block[_SPARSE_MAP_CONTINUES]
        try:
            size = int(attributes.get(b"size") or header.size) if _has_content(header) else 0
        except ValueError as error:
            raise tarfile.ReadError("invalid extended header") from error
        if size < 0:
            raise tarfile.ReadError("a negative member size")
        return b"".join(parts), size

    def _take(self, size: int) -> bytes:
        data = self._read(size)
        self._position += len(data)
        return data


class _CheckedFile:
    """A seekable view of a tar, which checks all headers up to the end of each read."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self._position = self._checked = stream.tell()
        self.scanner = _Scanner(stream.read)
        self._parts = self.scanner.iter_parts()

    def read(self, size: int) -> bytes:
        while self._checked < self._position + size:
            self._stream.seek(self._checked)
            if (part := next(self._parts, None)) is None:
                break
            self._checked += part if isinstance(part, int) else len(part)
        self._stream.seek(self._position)
        data = self._stream.read(size)
        self._position += len(data)
        return data

    def seek(self, position: int, whence: int = io.SEEK_SET) -> int:
        if whence != io.SEEK_SET:
            self._stream.seek(self._position)
            self._stream.seek(position, whence)
            position = self._stream.tell()
        self._position = position
        return position

    def tell(self) -> int:
        return self._position

    def seekable(self) -> bool:
        return True


class _CheckedStream:
    """A forward-only view of a tar. A read returns one part at most, so it cannot raise an error early."""

    def __init__(self, stream: IO[bytes]) -> None:
        self._stream = stream
        self._record = io.BytesIO()
        self._part = io.BytesIO()
        self._content_left = 0
        self.scanner = _Scanner(self._read_exactly)
        self._parts = self.scanner.iter_parts()

    def read(self, size: int) -> bytes:
        if not self._content_left:
            if data := self._part.read(size):
                return data
            part = next(self._parts, b"")
            if isinstance(part, bytes):
                self._part = io.BytesIO(part)
                return self._part.read(size)
            self._content_left = part
        if not (data := self._read_some(min(size, self._content_left))):
            raise tarfile.ReadError("unexpected end of data")
        self._content_left -= len(data)
        return data

    def _read_some(self, size: int) -> bytes:
        # A failing decompressor discards the output of the whole call. Reading one record at a time
        # therefore saves the members before the damage.
        if not (data := self._record.read(size)):
            self._record = io.BytesIO(self._stream.read(_RECORD))
            data = self._record.read(size)
        return data

    def _read_exactly(self, size: int) -> bytes:
        data = b""
        while len(data) < size and (more := self._read_some(size - len(data))):
            data += more
        return data


def _parse_header(block: bytes) -> tarfile.TarInfo:
    try:
        return tarfile.TarInfo.frombuf(block, "utf-8", "surrogateescape")
    except tarfile.HeaderError as error:
        raise tarfile.ReadError(str(error) if block else "no end-of-archive marker") from error


def _parse_pax_records(data: bytes) -> dict[bytes, bytes]:
    """Parse an extended header, whose records are lines of the form `LENGTH KEY=VALUE`."""
    records, position = {}, 0
    while position < len(data) and data[position]:
        found = _PAX_RECORD.match(data, position)
        end = position + int(found[1]) if found else 0
        if not found or end <= found.end() or data[end - 1 : end] != b"\n":
            raise tarfile.ReadError("invalid extended header")
        records[found[2]], position = data[found.end() : end - 1], end
    return records


def _is_end_padding(zeros: int, length: int) -> bool:
    """Return whether a run of zeros can be the end of a tar of this length, rather than a hole in it.

    A tar ends with its marker, and may be padded to whole records. Their size is the usual one, or else a
    power of two.
    """
    padding, power_of_two = zeros - len(END_MARKER), length & -length
    is_whole = length % _RECORD == 0 or (power_of_two >= 16 * _BLOCK and padding < power_of_two)
    return padding == 0 or (padding > 0 and is_whole)


def _has_content(header: tarfile.TarInfo) -> bool:
    return not (header.isdir() or header.islnk() or header.issym() or header.isdev())


def _pad(size: int) -> int:
    return size + -size % _BLOCK
