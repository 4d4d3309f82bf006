"""Read untrusted files, compressed or not, and tell damaged content from temporary trouble.

Damage belongs to the file and becomes records with reasons. A failing disk, network or store says nothing
about the file: recorded as damage, it would stay in the listing for good, so it ends the run instead.
"""

from __future__ import annotations

import csv
import io
import lzma
import re
import tarfile
import zipfile
import zlib
from typing import IO, cast

import pyarrow as pa

from nextscale.infra.errors import one_line

UNREADABLE = (pa.ArrowException, OSError)
"""What reading a table raises, whether it is damaged or there is trouble."""

DAMAGE = (OSError, EOFError, lzma.LZMAError)
"""What decompressing a damaged file raises."""

_OF_THE_BYTES = (
    ValueError,  # also ArrowInvalid, and errors of encodings and JSON
    EOFError,
    NotImplementedError,  # an unknown compression or encoding
    RecursionError,
    csv.Error,
    lzma.LZMAError,
    zlib.error,
    tarfile.TarError,
    zipfile.BadZipFile,
    pa.ArrowCapacityError,
    pa.ArrowIndexError,
    pa.ArrowKeyError,
    pa.ArrowTypeError,
)

_CODECS = {
    rb"\x1f\x8b\x08": "gzip",
    rb"BZh[1-9]1AY&SY": "bz2",
    rb"\x28\xb5\x2f\xfd": "zstd",
    rb"\xfd7zXZ\x00": "xz",
}
"""The compression of a file, by its first bytes, as names are often uninformative or wrong."""

_HEAD_BYTES = 10

_JSONL = re.compile(r".*\.(jsonl|ndjson)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL)


def why_damaged(error: Exception, where: str) -> str:
    """Describe the damage to a file in one line.

    Args:
        error: whatever reading raised.
        where: such as `from line 7 on`.

    Raises:
        Exception: the error itself, unless it is known to come from the bytes of the file.
    """
    # Arrow and bz2 raise plain OSErrors. A disk's have a number, and `storage` raises none for a store.
    is_plain = type(error) is OSError and error.errno is None
    if not is_plain and not isinstance(error, _OF_THE_BYTES):
        raise error
    return f"not readable {where}: {one_line(error)}"


def codec_of(stream: IO[bytes]) -> str | None:
    """The compression of a file, or None; the stream is left at its start."""
    head = stream.read(_HEAD_BYTES)
    stream.seek(0)
    return next((codec for magic, codec in _CODECS.items() if re.match(magic, head)), None)


def unpacked(stream: IO[bytes]) -> IO[bytes]:
    """The decompressed content of a file, from its start. Damage raises one of `DAMAGE`."""
    codec = codec_of(stream)
    if codec is None:
        return stream
    if codec == "xz":
        return cast(IO[bytes], lzma.LZMAFile(stream))
    return cast(IO[bytes], io.BufferedReader(pa.CompressedInputStream(stream, codec)))


def is_jsonl(uri: str) -> bool:
    """Whether a file has the name of a JSON lines file, compressed or not."""
    return _JSONL.fullmatch(uri) is not None
