"""Hash a source record without decoding it, so that its measures can be found in earlier outputs."""

from __future__ import annotations

import hashlib
from pathlib import Path

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.checksums import checksum
from nextscale.jobs.ingest.sources import AnyRecord, VideoRecord


def hash_record(record: AnyRecord, part: str) -> int | None:
    """Return a 64-bit hash of a record's texts and media, and of the name of its `part` in a mix.

    The name is left out, because a table's rows are named by their position, which an inserted row changes.
    The result is None for a video that is missing or must be downloaded, because its content is unknown.
    """
    fields = vars(record) | {"cells": None, "source": part}
    if isinstance(record, VideoRecord) and not isinstance(uri := record.video, bytes):
        if uri is None:
            return None
        try:
            fields["video"] = (
                storage.file_info(uri).version if storage.is_remote(uri) else checksum(Path(uri))
            )
        except UserError, OSError:
            return None  # Measuring the video reports the problem.
    content = ascii([(name, _replace_bytes(value)) for name, value in fields.items()])
    return int.from_bytes(hashlib.sha256(content.encode()).digest()[:8])


def _replace_bytes(value: object) -> object:
    """Replace the bytes in a field's value with their checksums."""
    if isinstance(value, tuple):
        return [_replace_bytes(one) for one in value]
    return hashlib.sha256(value).digest() if isinstance(value, bytes) else value
