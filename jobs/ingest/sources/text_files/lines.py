"""Read the lines of a text file of any size, compression, encoding and kind of line end.

Offsets count the bytes of the content: after decompression, and in UTF-8 if the file is in UTF-16 or UTF-32.
The content of an Excel workbook is its sheet as CSV.
"""

from __future__ import annotations

import codecs
import io
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import IO, Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import POINTER, pointer_error
from nextscale.infra.files.text import wide_encoding
from nextscale.jobs.ingest.sources.files import DAMAGE, codec_of, unpacked, why_damaged
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook, open_workbook

Opener = Callable[[str], AbstractContextManager[IO[bytes]]]
"""A function that opens a location, such as a member of an archive, as a seekable stream."""

HEAD_BYTES = 1 << 16
"""The number of bytes at the start of a file from which its encoding and format are detected."""

_BLOCK = 1 << 20
_NO_TEXT = {
    b"PK\x03\x04": (
        "an Excel workbook, a Word document or a zip file",
        "Save it as CSV or plain text, or name it .xlsx",
    ),
    b"\xd0\xcf\x11\xe0": ("an Excel workbook or a Word document", "Save it as CSV or plain text"),
    b"{\\rtf1": ("rich text", "Save it as plain text"),
    b"PAR1\x15": ("a Parquet file", "Give it the extension .parquet"),
}


@contextmanager
def open_content(uri: str, start: int = 0, opener: Opener | None = None) -> Iterator[IO[bytes]]:
    """Open a text file's decompressed content at offset `start`, converting UTF-16 and UTF-32 to UTF-8.

    A compressed or converted file is read from its beginning to reach the offset. Damage raises an error in
    `DAMAGE`.
    """
    with (opener or storage.open_input)(uri) as file:
        raw = open_workbook(file, uri) if is_workbook(uri) else file
        stream: Any = unpacked(raw)
        is_plain = stream is raw
        if is_plain:
            head = raw.read(1024)
            raw.seek(0)
        else:
            head = stream.peek(1024)
        if codec := wide_encoding(head):
            stream = io.BufferedReader(_AsUtf8(stream, codec))
        if is_plain and not codec:
            stream.seek(start)
        else:
            # Skipping is done in small steps, so that damage is met at the same offset wherever reading
            # starts.
            while start and (skipped := stream.read(min(start, 1 << 12))):
                start -= len(skipped)
        yield stream


def read_head(uri: str, opener: Opener | None = None) -> bytes:
    """Return the first `HEAD_BYTES` of a file's decompressed content, or the bytes before any damage."""
    head = b""
    try:
        with open_content(uri, 0, opener) as stream:
            while len(head) < HEAD_BYTES and (block := stream.read(1 << 12)):
                head += block
    except DAMAGE as error:
        why_damaged(error, "")
    return head


def is_seekable(uri: str) -> bool:
    """Return whether `open_content` can jump to an offset in a file without reading the earlier bytes."""
    with storage.open_input(uri) as stream:
        return codec_of(stream) is None and wide_encoding(stream.read(1024)) is None


def require_text(head: bytes, uri: str) -> None:
    """Check from its first bytes that a file with a text extension really is a text file.

    Raises:
        UserError: the file is a workbook or a Git LFS pointer, for example.
    """
    if head.startswith(POINTER):
        raise pointer_error(uri)
    for magic, (what, fix) in _NO_TEXT.items():
        if head.startswith(magic):
            raise UserError(f"{what}, not a text file as its extension suggests", uri, fix)


def whole_lines(head: bytes) -> bytes:
    """Trim the first `HEAD_BYTES` of a file to whole lines. The bytes of a shorter file are not changed.

    The last line could otherwise be cut off, possibly in the middle of a character.
    """
    if len(head) < HEAD_BYTES:
        return head
    return head[: max(head.rfind(b"\n"), head.rfind(b"\r")) + 1]


def iter_raw_lines(stream: IO[bytes], limit: int) -> Iterator[tuple[int, bytes | None]]:
    """Yield each line's size in bytes, and the line with its LF, CRLF or CR. A line over `limit` is None."""
    # Latin-1 has a character for each byte, so the wrapper only finds the line ends.
    text = io.TextIOWrapper(stream, "latin-1", newline="")
    while line := text.readline(limit + 2):
        size = len(line)
        if size <= limit or len(line.rstrip("\r\n")) <= limit:
            yield size, line.encode("latin-1")
            continue
        while line and not line.endswith(("\n", "\r")):
            line = text.readline(_BLOCK)
            size += len(line)
        yield size, None


class _AsUtf8(io.RawIOBase):
    """A stream that transcodes UTF-16 or UTF-32 to UTF-8. Invalid input becomes an invalid UTF-8 byte."""

    def __init__(self, stream: IO[bytes], codec: str) -> None:
        self._stream = stream
        self._decoder = codecs.getincrementaldecoder(codec)("nextscale.invalid")
        self._ready = b""

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        while not self._ready:
            block = self._stream.read(1 << 13)
            self._ready = self._decoder.decode(block, final=not block).encode("utf-8", "surrogateescape")
            if not block:
                break
        size = min(len(buffer), len(self._ready))
        buffer[:size], self._ready = self._ready[:size], self._ready[size:]
        return size


# 0x81 is not a character in UTF-8 or in Windows-1252.
codecs.register_error("nextscale.invalid", lambda error: ("\udc81", getattr(error, "end", 0)))
