"""Read Arrow IPC files: the streams that Hugging Face `datasets` saves, and Feather files.

These formats have no index of rows, so a range of rows is reached by skipping batches. That reads no data in
an uncompressed local file, which is memory-mapped.
"""

from __future__ import annotations

import io
import mmap
from collections.abc import Iterator
from typing import IO

import pyarrow as pa

_FILE_MAGIC = b"ARROW1\0\0"


def is_arrow(uri: str) -> bool:
    """Return whether a file name has the extension of an Arrow file."""
    return uri.lower().endswith((".arrow", ".feather"))


def open_arrow(stream: IO[bytes]) -> tuple[pa.Schema, Iterator[pa.RecordBatch]]:
    """Return the schema and the batches of an Arrow file. Validate a batch before using its values."""
    stream.seek(0)
    is_stream = stream.read(len(_FILE_MAGIC)) != _FILE_MAGIC
    stream.seek(0)
    source = _map(stream)
    options = pa.ipc.IpcReadOptions(use_threads=False)
    if is_stream:
        reader = pa.ipc.open_stream(source, options=options)
        return reader.schema, iter(reader)
    file = pa.ipc.open_file(source, options=options)
    return file.schema, map(file.get_batch, range(file.num_record_batches))


def _map(stream: IO[bytes]) -> IO[bytes] | pa.Buffer:
    """Map a local file into memory. Return any other stream unchanged."""
    try:
        return pa.py_buffer(mmap.mmap(stream.fileno(), 0, access=mmap.ACCESS_READ))
    except io.UnsupportedOperation:
        return stream
