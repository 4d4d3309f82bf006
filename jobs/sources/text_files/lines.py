"""Read the lines of a text file of any size, compression, encoding and kind of line end.

Offsets count the bytes of the content: after decompression, and in UTF-8 if the file is in UTF-16 or UTF-32.
"""

from __future__ import annotations

import codecs
import io
import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager
from typing import IO, Any

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.git_lfs import POINTER, pointer_error
from nextscale.infra.storage import FileInfo
from nextscale.infra.text import wide_encoding
from nextscale.jobs.sources.files import DAMAGE, codec_of, unpacked, why_damaged

Opener = Callable[[str], AbstractContextManager[IO[bytes]]]
"""Opens a location, such as that of a member of an archive, as a seekable stream."""

HEAD_BYTES = 1 << 16
"""How much of a file decides how all of it is read."""

_BLOCK = 1 << 20
_PACKED = re.compile(r"\.(gz|zst|zstd|bz2|xz)\Z", re.IGNORECASE)
_NO_TEXT = {
    b"PK\x03\x04": ("an Excel workbook, a Word document or a zip file", "Save it as CSV or plain text"),
    b"\xd0\xcf\x11\xe0": ("an Excel workbook or a Word document", "Save it as CSV or plain text"),
    b"{\\rtf1": ("rich text", "Save it as plain text"),
    b"PAR1\x15": ("a Parquet file", "Give it the extension .parquet"),
}


@contextmanager
def open_content(uri: str, start: int = 0, opener: Opener | None = None) -> Iterator[IO[bytes]]:
    """The content of a file from offset `start` on. Damage raises one of `DAMAGE`.

    A file that is compressed or in UTF-16 is read from its beginning to get there.
    """
    with (opener or storage.open_input)(uri) as raw:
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
            # In small steps, so that damage is met at the same place wherever reading starts.
            while start and (skipped := stream.read(min(start, 1 << 12))):
                start -= len(skipped)
        yield stream


def read_head(uri: str, opener: Opener | None = None) -> bytes:
    """The first `HEAD_BYTES` of a file's content; of a damaged file, what comes before the damage."""
    head = b""
    try:
        with open_content(uri, 0, opener) as stream:
            while len(head) < HEAD_BYTES and (block := stream.read(1 << 12)):
                head += block
    except DAMAGE as error:
        why_damaged(error, "")
    return head


def is_seekable(uri: str) -> bool:
    """Whether `open_content` gets to an offset of a file without reading what lies before."""
    with storage.open_input(uri) as stream:
        return codec_of(stream) is None and wide_encoding(stream.read(1024)) is None


def require_text(head: bytes, uri: str) -> None:
    """Refuse files that only have the name of a text file.

    Raises:
        UserError: it is a workbook or a Git LFS pointer, for example.
    """
    if head.startswith(POINTER):
        raise pointer_error(uri)
    for magic, (what, fix) in _NO_TEXT.items():
        if head.startswith(magic):
            raise UserError(f"{what}, not a text file as its extension suggests", uri, fix)


def packed_copies(files: Sequence[FileInfo]) -> dict[str, str]:
    """Files such as `a.csv.gz` next to `a.csv`, with the reason to ignore them."""
    uris = {file.uri for file in files}
    copies = (file.uri for file in files if _PACKED.search(file.uri) and _PACKED.sub("", file.uri) in uris)
    return dict.fromkeys(copies, "the compressed copy of a file next to it")


def whole_lines(head: bytes) -> bytes:
    """A file's head without the line, and so the character, that its end may cut in two."""
    if len(head) < HEAD_BYTES:
        return head
    return head[: max(head.rfind(b"\n"), head.rfind(b"\r")) + 1]


def iter_raw_lines(stream: IO[bytes], limit: int) -> Iterator[tuple[int, bytes | None]]:
    """Each line's size in bytes, and the line with its LF, CRLF or CR; None if it is over `limit`."""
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
    """A stream in UTF-16 or UTF-32 as UTF-8. What is invalid there becomes a byte that is invalid here."""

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


# 0x81 is no character in UTF-8 or in Windows-1252.
codecs.register_error("nextscale.invalid", lambda error: ("\udc81", getattr(error, "end", 0)))
