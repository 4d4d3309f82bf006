"""Read a file in an object store in blocks, so that a network failure never looks like a damaged file."""

from __future__ import annotations

from typing import Any

from fsspec.spec import AbstractBufferedFile

from nextscale.infra.files.object_stores import explain


class RemoteFile(AbstractBufferedFile):  # type: ignore[misc]
    """A read-only file in an object store that returns exactly the requested bytes or raises `UserError`."""

    def __init__(self, uri: str, fs: Any, path: str, block_bytes: int) -> None:
        self._uri = uri
        self._file = fs.open(path, "rb", cache_type="none")
        super().__init__(fs, path, block_size=block_bytes, size=self._file.size)

    def _fetch_range(self, start: int, end: int) -> bytes:
        wanted = min(end, self.size) - start
        try:
            self._file.seek(start)
            data: bytes = self._file.read(wanted)
            if len(data) != wanted:  # A proxy cut the response short, or ignored the range.
                raise OSError(f"received {len(data)} bytes instead of {wanted}")
        except Exception as error:
            raise explain(self._uri, error) from error
        return data
