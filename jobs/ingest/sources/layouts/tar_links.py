"""Resolve the hard and symbolic links in a tar to its other members.

Links are common, because `tar` stores repeated names of one file on the disk as hard links. A link is only
looked up among the tar's members, so it cannot lead to the disk.
"""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property

from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.files import codec_of, why_damaged
from nextscale.jobs.ingest.sources.layouts.tars import iter_headers, open_tar

MAX_HELD_BYTES = 256 << 20
"""The memory limit for the link targets of a compressed tar, in which a reader cannot seek backwards."""

_MAX_STEPS = 8


class Links:
    """A resolver for the links of one tar.

    Following the first link reads the tar once more, or twice more if it is compressed.
    """

    def __init__(self, uri: str, max_bytes: int) -> None:
        """Prepare to resolve a tar's links. Targets larger than `max_bytes` are not held in memory."""
        self._uri, self._max_bytes = uri, max_bytes

    def target(self, link: tarfile.TarInfo) -> tarfile.TarInfo | None:
        """Return the header of the regular file that a link leads to, or None if the tar has no such file."""
        return self._targets.get(link.offset)

    def read(self, target: tarfile.TarInfo, limit: int) -> bytes | None:
        """Return the first `limit` bytes of a link's target, or None if it did not fit in memory."""
        if self._held is None:
            return storage.read_range(self._uri, target.offset_data, limit) if limit else b""
        data = self._held.get(target.offset)
        return None if data is None else data[:limit]

    @cached_property
    def _targets(self) -> dict[int, tarfile.TarInfo]:
        """The header of each link's final target, keyed by the link's offset in the tar."""
        named: dict[str, tarfile.TarInfo] = {}
        steps: dict[int, tarfile.TarInfo | None] = {}
        symbolic = []
        for _, header in self._headers():
            if header.islnk():  # A hard link refers to the latest earlier member with that name.
                steps[header.offset] = named.get(posixpath.normpath(header.linkname))
            elif header.issym():
                symbolic.append(header)
            named[posixpath.normpath(header.name)] = header
        for link in symbolic:
            path = posixpath.join(posixpath.dirname(link.name), link.linkname)
            steps[link.offset] = named.get(posixpath.normpath(path))
        for _ in range(_MAX_STEPS):
            steps = {at: steps.get(step.offset, step) if step else None for at, step in steps.items()}
        return {at: step for at, step in steps.items() if step and step.isreg() and not step.issparse()}

    @cached_property
    def _held(self) -> dict[int, bytes] | None:
        """The contents of the link targets, keyed by their offsets. It is None for an uncompressed tar."""
        with storage.open_input(self._uri) as stream:
            if codec_of(stream) is None:
                return None
        wanted = {target.offset for target in self._targets.values()}
        held, room = {}, MAX_HELD_BYTES
        for tar, header in self._headers():
            if header.offset in wanted and header.size <= min(room, self._max_bytes):
                content = tar.extractfile(header)
                try:
                    held[header.offset] = content.read() if content else b""
                except Exception as error:
                    why_damaged(error, "")
                    break
                room -= header.size
        return held

    def _headers(self) -> Iterator[tuple[tarfile.TarFile, tarfile.TarInfo]]:
        """Yield the open tar with each header, stopping at any damage, which the sample reader reports."""
        with (
            suppress(tarfile.TarError),
            storage.open_input(self._uri) as stream,
            open_tar(stream, "r|") as tar,
        ):
            yield from ((tar, header) for header in iter_headers(tar))
