"""List a run's checkpoints, and find out whether they are complete.

This module does not import torch, so that `nextscale status` starts quickly.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from pydantic import BaseModel, ValidationError

from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format

FORMAT = 2
"""The format of a checkpoint of whole tensors. Format 1 has `.pt` files and no receipts."""

SHARDED_FORMAT = 3
"""The format of a checkpoint in which each process has stored its own shards of the tensors."""

PT_MARKER = "finished.json"
"""The name of the file that is written last in a format 1 checkpoint, to mark it as complete."""

_FILE = re.compile(r"(?P<run>.+)/checkpoints/step-(?P<step>[0-9]{8})/(?P<name>[^/]+)")


class Receipt(BaseModel):
    """The record that a process writes after its part of a checkpoint, with the checksums of its files."""

    format: int = FORMAT
    history: str
    """A hash of everything that determined the checkpoint's weights; see `Checkpoints`."""
    processes: int
    metrics: str
    """The checksum of the metrics table, which is the same in all processes."""
    sha256: dict[str, str]
    """The SHA-256 checksum of each file that the process wrote, keyed by file name."""


def find_files(uri: str) -> dict[tuple[str, int], set[str]]:
    """Return the file names of every checkpoint below a folder, keyed by (run, step) in ascending order."""
    found: dict[tuple[str, int], set[str]] = {}
    for file in storage.list_files(uri):
        if match := _FILE.fullmatch(file.uri):
            found.setdefault((match["run"], int(match["step"])), set()).add(match["name"])
    return found


def files_by_step(run: str) -> dict[int, set[str]]:
    """Return the file names of each of a run's checkpoints, keyed by step in ascending order."""
    return {step: names for (_, step), names in find_files(storage.join(run, "checkpoints")).items()}


def is_finished(run: str, step: int, names: Collection[str]) -> bool:
    """Return whether all processes have finished writing a checkpoint, given the names of its files.

    Raises:
        NewerFormatError: a newer release wrote the checkpoint.
    """
    first = read_receipt(folder_of(run, step), 0)
    has_receipts = first is not None and all(receipt_name(rank) in names for rank in range(first.processes))
    return has_receipts or PT_MARKER in names


def read_receipt(folder: str, rank: int) -> Receipt | None:
    """Read one process's receipt from a checkpoint folder. Return None if it is missing or invalid.

    Storage errors are raised, not treated as a missing receipt.

    Raises:
        NewerFormatError: a newer release wrote the checkpoint.
    """
    uri = storage.join(folder, receipt_name(rank))
    if not storage.exists(uri):
        return None
    data = storage.read_bytes(uri)
    require_json_format(data, SHARDED_FORMAT, "the checkpoint", folder)
    try:
        return Receipt.model_validate_json(data)
    except ValidationError:
        return None


def folder_of(run: str, step: int) -> str:
    """Return the folder of a run's checkpoint after `step` steps."""
    return storage.join(run, "checkpoints", f"step-{step:08d}")


def receipt_name(rank: int) -> str:
    """Return the file name of the checkpoint receipt that the process with this rank writes."""
    return f"rank-{rank:05d}.json"
