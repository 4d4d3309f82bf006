"""Keep the results of a drop's alignments for the drop's next run.

The search for altered copies sees the whole drop again when one image or one threshold has changed. Most of
its time goes to aligning pairs of thumbnails. The results are kept here, by the hashes of the thumbnails.
"""

from __future__ import annotations

import hashlib

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.outputs.manifest import table_bytes

_VERSION = f"1 {cv2.__version__} {np.__version__}\n".encode()
"""Raise the number if `is_altered_copy` changes. A library's results may change too."""


def hash_thumbnail(data: bytes) -> bytes:
    """Return the 16 bytes that stand for a thumbnail in a key."""
    return hashlib.sha256(data).digest()[:16]


class ThumbnailCache:
    """The results of one function, in one file. A damaged or outdated file counts as empty.

    Args:
        folder: the drop's folder in the home's cache. Without it, nothing is stored.
        name: the name of the file.
    """

    def __init__(self, folder: str | None, name: str) -> None:
        self._uri = folder and storage.join(folder, name)
        self._stored = _read_results(self._uri) if self._uri else {}
        self._used: dict[bytes, bytes] = {}
        self._has_new = False

    def get(self, key: bytes) -> bytes | None:
        """Return a result, or None if it has yet to be computed."""
        if key in self._stored:
            self._used[key] = self._stored.pop(key)
        return self._used.get(key)

    def put(self, key: bytes, result: bytes) -> None:
        """Add a result."""
        self._used[key], self._has_new = result, True

    def save(self) -> None:
        """Replace the file if any result is new. Unused results are left out, which bounds its size."""
        if self._uri and self._has_new:
            columns = {"key": list(self._used), "result": list(self._used.values())}
            write_entry(self._uri, _VERSION + table_bytes(pa.table(columns)))


def _read_results(uri: str) -> dict[bytes, bytes]:
    if not (content := read_entry(uri) or b"").startswith(_VERSION):
        return {}
    table = pq.ParquetFile(pa.BufferReader(content[len(_VERSION) :])).read(use_threads=False)
    return dict(zip(table["key"].to_pylist(), table["result"].to_pylist(), strict=True))
