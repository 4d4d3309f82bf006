"""Look into an older job version's output, to decide whether it really has a fault that has been fixed since.

Most outputs do not: few datasets have a crop of a test photo, for example. Such an output stays fresh, so an
upgrade stops only the trainings that would repeat the fault. The verdict is kept in the home's cache.
"""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextlib import suppress

from nextscale.assets.job_asset import WrongResult
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.outputs.manifest import Manifest, digest

_SLOW_RECORDS = 10_000
"""The number of records from which a search is announced, because it delays the command."""

_WRONG, _RIGHT = b"wrong", b"right"

_VERDICTS: dict[str, bytes] = {}
"""The verdicts of this process by URI, which a read-only home cannot store."""


def has_stored_fault(
    home: str, folder: str, manifest: Manifest, inputs: Mapping[str, Sequence[str]], note: WrongResult
) -> bool:
    """Return whether a finished output has the fault of a note with `only_if_found`."""
    assert note.found_by is not None
    uri = storage.join(home, "cache/faults-1", digest([note, manifest.fingerprint, manifest.hash])[:32])
    if (verdict := _VERDICTS.get(uri) or read_entry(uri)) is None:
        if manifest.counts.total >= _SLOW_RECORDS:
            logging.getLogger(__name__).warning("%s: checking once whether %s", folder, note)
        try:
            verdict = _WRONG if note.found_by(folder, inputs) else _RIGHT
        except UserError:  # The files are damaged or pruned, which the jobs that read them report.
            return False
        with suppress(OSError, UserError):
            write_entry(uri, verdict)
    _VERDICTS[uri] = verdict
    return verdict == _WRONG
