"""Read a file in an object store in blocks, so that a network failure never looks like a damaged file."""

from __future__ import annotations

from typing import Any

from fsspec.spec import AbstractBufferedFile

from nextscale.infra.files.object_stores import explain

_FIRST_BLOCK_BYTES = 32 << 10


class RemoteFile(AbstractBufferedFile):  # type: ignore[misc]
    """A read-only file in an object store that returns exactly the requested bytes or raises `UserError`.

    The blocks start small, and grow to `block_bytes` while the reader moves forward. Reading a header or a
    few columns of a table then fetches little else.
    """

    def __init__(self, uri: str, fs: Any, path: str, block_bytes: int) -> None:
        self._uri = uri
        self._file = fs.open(path, "rb", cache_type="none")
        super().__init__(fs, path, block_size=block_bytes, size=self._file.size)
        self.cache.blocksize = min(block_bytes, _FIRST_BLOCK_BYTES)
        self._fetched_to = 0

    def _fetch_range(self, start: int, end: int) -> bytes:
        wanted = min(end, self.size) - start
        try:
            self._file.seek(start)
            data: bytes = self._file.read(wanted)
            if len(data) != wanted:  # A proxy cut the response short, or ignored the range.
                raise OSError(f"received {len(data)} bytes instead of {wanted}")
        except Exception as error:
            raise explain(self._uri, error) from error
        if start >= self._fetched_to and end < self.size:  # A Parquet file's footer does not count.
            self.cache.blocksize = min(self.blocksize, 4 * self.cache.blocksize)
        self._fetched_to = end
        return data
