"""Read the headers of untrusted tars, compressed or not, and raise all damage as one type of error."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import IO, Literal

from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.jobs.ingest.sources.files import DAMAGE, unpacked, why_damaged
from nextscale.jobs.ingest.sources.names import DATA, split

_TAR = re.compile(r".*\.(tar|tar\.\w+|tgz|taz|tbz2?|txz|tzst)", re.IGNORECASE | re.DOTALL)
"""The pattern of tar file names. It also matches `.tar.part`, so that such files are reported as damaged."""


@contextmanager
def open_tar(stream: IO[bytes], mode: Literal["r:", "r|"]) -> Iterator[tarfile.TarFile]:
    """Open a tar for reading, as a stream with any compression (`r|`) or with random access (`r:`).

    Raises:
        tarfile.TarError: the tar is damaged. This is raised on opening, or while reading inside the context.
        OSError: the tar cannot be read at the moment.
    """
    try:
        with open_checked_tar(unpacked(stream) if mode == "r|" else stream, mode) as tar:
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
        tarfile.ReadError: a member's size is negative.
    """
    for header in tar:
        if header.size < 0:
            raise tarfile.ReadError("a negative member size")
        yield header
