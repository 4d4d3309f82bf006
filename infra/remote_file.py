"""A file of an object store, read in blocks, whose failures cannot be taken for damage of its content."""

from __future__ import annotations

from typing import Any

from fsspec.spec import AbstractBufferedFile

from nextscale.infra.object_stores import explain


class RemoteFile(AbstractBufferedFile):  # type: ignore[misc]
    """Gives exactly the bytes that were asked for, or raises a `UserError`."""

    def __init__(self, uri: str, fs: Any, path: str, block_bytes: int) -> None:
        self._uri = uri
        self._file = fs.open(path, "rb", cache_type="none")
        super().__init__(fs, path, block_size=block_bytes, size=self._file.size)

    def _fetch_range(self, start: int, end: int) -> bytes:
        wanted = min(end, self.size) - start
        try:
            self._file.seek(start)
            data: bytes = self._file.read(wanted)
            if len(data) != wanted:  # a proxy cut the answer short, or ignored the range
                raise OSError(f"received {len(data)} bytes instead of {wanted}")
        except Exception as error:
            raise explain(self._uri, error) from error
        return data
