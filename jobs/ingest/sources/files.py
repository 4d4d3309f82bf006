"""Open untrusted and possibly compressed files, and distinguish damaged content from temporary failures.

Damage belongs to the file, so it becomes records with reasons. A failing disk, network or store says nothing
about the file. If such a failure were recorded as damage, it would stay in the listing for good, so it ends
the run instead.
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
"""The exceptions that reading a table can raise, for damaged files and for temporary failures alike."""

DAMAGE = (OSError, EOFError, lzma.LZMAError)
"""The exceptions that decompressing a damaged file can raise."""

_CONTENT_ERRORS = (
    ValueError,  # This includes ArrowInvalid, and encoding and JSON errors.
    EOFError,
    NotImplementedError,  # This is raised for an unknown compression or encoding.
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
"""The compression codec for each pattern of first bytes. File names are often uninformative or wrong."""

_HEAD_BYTES = 10

_BUFFER_BYTES = 1 << 13
"""The buffer size for decompressed content. It equals the size in which `io.TextIOWrapper` reads.

A read that meets damage returns nothing. With a larger buffer, a shard could lose rows that were listed.
"""

_JSONL = re.compile(r".*\.(jsonl|ndjson)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL)


def why_damaged(error: Exception, where: str) -> str:
    """Return a one-line description of a read error if it means damaged content, and re-raise it otherwise.

    Args:
        error: the exception that reading raised.
        where: the position of the damage, such as `from line 7 on`.

    Raises:
        Exception: `error` itself, unless it is known to be caused by the bytes of the file.
    """
    # Arrow and bz2 report damage as plain OSErrors. A disk's errors have an errno, and `storage` never raises
    # OSError for an object store.
    is_plain = type(error) is OSError and error.errno is None
    if not is_plain and not isinstance(error, _CONTENT_ERRORS):
        raise error
    return f"not readable {where}: {one_line(error)}"


def codec_of(stream: IO[bytes]) -> str | None:
    """Return the compression codec of a stream, or None if it is uncompressed. The stream is rewound."""
    head = stream.read(_HEAD_BYTES)
    stream.seek(0)
    return next((codec for magic, codec in _CODECS.items() if re.match(magic, head)), None)


def unpacked(stream: IO[bytes]) -> IO[bytes]:
    """Return a stream of a file's decompressed content. Reading damaged data raises an error in `DAMAGE`."""
    codec = codec_of(stream)
    if codec is None:
        return stream
    if codec == "xz":
        return cast(IO[bytes], lzma.LZMAFile(stream))
    return cast(IO[bytes], io.BufferedReader(pa.CompressedInputStream(stream, codec), _BUFFER_BYTES))


def is_jsonl(uri: str) -> bool:
    """Return whether a file name has a JSON lines extension, optionally followed by that of a compression."""
    return _JSONL.fullmatch(uri) is not None
