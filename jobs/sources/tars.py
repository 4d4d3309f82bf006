"""Read the headers of untrusted tars, compressed or not, and raise all damage as one type of error."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Literal, Self

from nextscale.jobs.sources.files import DAMAGE, unpacked, why_damaged
from nextscale.jobs.sources.names import DATA, split

_TAR = re.compile(r".*\.(tar|tar\.\w+|tgz|taz|tbz2?|txz|tzst)", re.IGNORECASE | re.DOTALL)
"""Also matches incomplete tars, such as `.tar.part`, so that they are reported as damaged."""

_NAME_TYPES = (
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
)
_NAME_BYTES = 1 << 20
"""Limit for members that hold the names of others, which are read whole."""


class _Header(tarfile.TarInfo):
    """A header of one tar. The library takes most damage for the tar's end; here only an end mark counts.

    With `ignore_zeros`, reading continues after the mark, where concatenated tars have their next part.
    """

    ended = False

    @classmethod
    def frombuf(cls, buf: bytes | bytearray, encoding: str, errors: str) -> Self:
        if (not buf and cls.ended) or (len(buf) == tarfile.BLOCKSIZE and not any(buf)):
            cls.ended = True
            return super().frombuf(buf, encoding, errors)  # raises what the library expects
        cls.ended = False
        try:
            header = super().frombuf(buf, encoding, errors)
        except tarfile.HeaderError as error:
            raise tarfile.ReadError(str(error) if buf else "no end-of-archive marker") from error
        if header.type in _NAME_TYPES and header.size > _NAME_BYTES:
            raise tarfile.ReadError(f"a name of {header.size} bytes")
        return header


@contextmanager
def open_tar(stream: IO[bytes], mode: Literal["r:", "r|"]) -> Iterator[tarfile.TarFile]:
    """Open a tar for reading: `r|` as a stream, with any compression; `r:` with random access.

    Raises:
        tarfile.TarError: the tar is damaged; raised here or while reading within the context.
        OSError: it cannot be read at the moment.
    """
    try:
        source = unpacked(stream) if mode == "r|" else stream
        header = type("Header", (_Header,), {})  # holds the state of this tar
        with tarfile.open(fileobj=source, mode=mode, tarinfo=header, ignore_zeros=True) as tar:
            yield tar
    except (ValueError, *DAMAGE) as error:
        # Such as a sparse map without numbers, or an offset before the start of the file.
        why_damaged(error, "")
        raise tarfile.ReadError(str(error) or "truncated") from error


def is_tar(uri: str) -> bool:
    """Whether a file has the name of a tar, compressed or not."""
    return _TAR.fullmatch(uri) is not None and split(uri)[1] not in DATA


def iter_headers(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """The headers, in order.

    Raises:
        tarfile.ReadError: a member's size leads backwards, so reading would never end.
    """
    for header in tar:
        if tar.offset <= header.offset:
            raise tarfile.ReadError("a negative member size")
        yield header
