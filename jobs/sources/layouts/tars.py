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
"""The pattern of tar file names. It also matches `.tar.part`, so that such files are reported as damaged."""

_NAME_TYPES = (
    tarfile.GNUTYPE_LONGNAME,
    tarfile.GNUTYPE_LONGLINK,
    tarfile.XHDTYPE,
    tarfile.XGLTYPE,
    tarfile.SOLARIS_XHDTYPE,
)
_NAME_BYTES = 1 << 20
"""The maximum size of a long-name or extended header, which `tarfile` reads into memory whole."""


class _Header(tarfile.TarInfo):
    """A tar header class that raises an error on damage, where `tarfile` would assume the end of the tar.

    Only an end-of-archive marker ends the tar. With `ignore_zeros`, reading continues after the marker, where
    concatenated tars have their next part.
    """

    ended = False

    @classmethod
    def frombuf(cls, buf: bytes | bytearray, encoding: str, errors: str) -> Self:
        if (not buf and cls.ended) or (len(buf) == tarfile.BLOCKSIZE and not any(buf)):
            cls.ended = True
            # This raises the end-of-archive error that `tarfile` expects.
            return super().frombuf(buf, encoding, errors)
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
    """Open a tar for reading, as a stream with any compression (`r|`) or with random access (`r:`).

    Raises:
        tarfile.TarError: the tar is damaged. This is raised on opening, or while reading inside the context.
        OSError: the tar cannot be read at the moment.
    """
    try:
        source = unpacked(stream) if mode == "r|" else stream
        # Each tar gets its own subclass, which holds its `ended` state.
        header = type("Header", (_Header,), {})
        with tarfile.open(fileobj=source, mode=mode, tarinfo=header, ignore_zeros=True) as tar:
            yield tar
    except (ValueError, *DAMAGE) as error:
        # ValueError comes from damage such as a sparse map without numbers, or an offset before the start of
        # the file.
        why_damaged(error, "")
        raise tarfile.ReadError(str(error) or "truncated") from error


def is_tar(uri: str) -> bool:
    """Return whether a file name has the extension of a tar, compressed or not."""
    return _TAR.fullmatch(uri) is not None and split(uri)[1] not in DATA


def iter_headers(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    """Yield the member headers of a tar in order.

    Raises:
        tarfile.ReadError: a member's size is negative, so reading would never end.
    """
    for header in tar:
        if tar.offset <= header.offset:
            raise tarfile.ReadError("a negative member size")
        yield header
