"""Follow the links of a tar to its other members. `tar` stores files that are one on the disk as hard links.

A link is only ever looked up among the members, so it cannot lead to the disk.
"""

from __future__ import annotations

import posixpath
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property

from nextscale.infra import storage
from nextscale.jobs.sources.files import codec_of, why_damaged
from nextscale.jobs.sources.tars import iter_headers, open_tar

MAX_HELD_BYTES = 256 << 20
"""Memory for the targets of links in a compressed tar, in which a reader cannot go back."""

_MAX_STEPS = 8


class Links:
    """The links of one tar. It is read once more when the first is followed, or twice if it is compressed."""

    def __init__(self, uri: str, max_bytes: int) -> None:
        """No target of more than `max_bytes` is held in memory."""
        self._uri, self._max_bytes = uri, max_bytes

    def target(self, link: tarfile.TarInfo) -> tarfile.TarInfo | None:
        """The file that a link leads to; None if the tar has none."""
        return self._targets.get(link.offset)

    def read(self, target: tarfile.TarInfo, limit: int) -> bytes | None:
        """The first `limit` bytes of a target; None if it could not be held."""
        if self._held is None:
            return storage.read_range(self._uri, target.offset_data, limit) if limit else b""
        data = self._held.get(target.offset)
        return None if data is None else data[:limit]

    @cached_property
    def _targets(self) -> dict[int, tarfile.TarInfo]:
        """By the offsets of the links."""
        named: dict[str, tarfile.TarInfo] = {}
        steps: dict[int, tarfile.TarInfo | None] = {}
        symbolic = []
        for _, header in self._headers():
            if header.islnk():  # to what had that name at the time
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
        """The contents of targets by their offsets; None if the tar is not compressed."""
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
        """The headers up to any damage, which the reader of the samples reports."""
        with (
            suppress(tarfile.TarError),
            storage.open_input(self._uri) as stream,
            open_tar(stream, "r|") as tar,
        ):
            yield from ((tar, header) for header in iter_headers(tar))
