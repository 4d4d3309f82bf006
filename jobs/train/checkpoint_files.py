"""Which checkpoints a run has, and whether they are finished. Imports no torch, so that `status` is quick."""

from __future__ import annotations

import re
from collections.abc import Collection

from pydantic import BaseModel, ValidationError

from nextscale.infra import storage
from nextscale.infra.formats import require_json_format

FORMAT = 2
"""Format 1 is that of release 0.1.0, which has `.pt` files and no receipts."""

PT_MARKER = "finished.json"
"""Published last in a checkpoint of format 1."""

_FILE = re.compile(r"(?P<run>.+)/checkpoints/step-(?P<step>[0-9]{8})/(?P<name>[^/]+)")


class Receipt(BaseModel):
    """What a process has written."""

    format: int = FORMAT
    history: str
    """Of the weights; see `Checkpoints`."""
    processes: int
    metrics: str
    """Checksum of the measurements, which all processes have in common."""
    sha256: dict[str, str]
    """By file name."""


def find_files(uri: str) -> dict[tuple[str, int], set[str]]:
    """The names of the files of all checkpoints below a folder, by run and step, in order."""
    found: dict[tuple[str, int], set[str]] = {}
    for file in storage.list_files(uri):
        if match := _FILE.fullmatch(file.uri):
            found.setdefault((match["run"], int(match["step"])), set()).add(match["name"])
    return found


def files_by_step(run: str) -> dict[int, set[str]]:
    """The names of the files of a run's checkpoints, by step, in order."""
    return {step: names for (_, step), names in find_files(storage.join(run, "checkpoints")).items()}


def is_finished(run: str, step: int, names: Collection[str]) -> bool:
    """Whether all processes have finished the checkpoint that has files with these names.

    Raises:
        NewerFormatError: a newer release wrote it.
    """
    first = read_receipt(folder_of(run, step), 0)
    has_receipts = first is not None and all(receipt_name(rank) in names for rank in range(first.processes))
    return has_receipts or PT_MARKER in names


def read_receipt(folder: str, rank: int) -> Receipt | None:
    """What a process wrote, or None if it did not finish. A storage that fails is an error.

    Raises:
        NewerFormatError: a newer release wrote it.
    """
    uri = storage.join(folder, receipt_name(rank))
    if not storage.exists(uri):
        return None
    data = storage.read_bytes(uri)
    require_json_format(data, FORMAT, "the checkpoint", folder)
    try:
        return Receipt.model_validate_json(data)
    except ValidationError:
        return None


def folder_of(run: str, step: int) -> str:
    """The folder of a run's checkpoint after `step` steps."""
    return storage.join(run, "checkpoints", f"step-{step:08d}")


def receipt_name(rank: int) -> str:
    """The name of a process's receipt."""
    return f"rank-{rank:05d}.json"
