"""Write one process's part of a checkpoint, and remove the checkpoints that are no longer needed."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import table_bytes
from nextscale.jobs.common.training.checkpoints.files import (
    PT_MARKER,
    Receipt,
    folder_of,
    receipt_name,
)
from nextscale.jobs.common.training.checkpoints.reading import JUDGED_BY, METRICS_FILE, list_steps
from nextscale.jobs.common.training.checkpoints.tensor_shards import (
    NamedTensor,
    serialize_tensors,
)
from nextscale.jobs.common.training.process_group import Log, World

KEPT = 2
"""The number of most recent checkpoints to keep. The previous one is used if the newest is unreadable."""

_FILE_BYTES = 2**30
"""The size in bytes at which a process starts a new checkpoint file, because files are built in memory."""

_INTERIM = "interim"
"""The name of an empty file that marks a checkpoint as written only because the training was stopped."""

_OWN_FILE = re.compile(r"rank-[0-9-]+\.(safetensors|json)")


def write_part(
    folder: str,
    world: World,
    tensors: list[NamedTensor],
    metrics: pa.Table,
    history: str,
    interim: bool,
    version: int,
) -> None:
    """Write this process's files of the checkpoint in `folder`, and its receipt last.

    After a failure, the files already written are removed, so that a full disk does not stay full.
    """
    rank, table, written = world.rank, table_bytes(metrics), dict[str, str]()
    try:
        # An earlier attempt may have left a receipt.
        storage.remove(storage.join(folder, receipt_name(rank)))
        for number, part in enumerate(_split_into_files(tensors)):
            name = f"rank-{rank:05d}-{number:03d}.safetensors"
            written[name] = storage.publish_bytes(storage.join(folder, name), serialize_tensors(part))
        if rank == 0 and interim:
            storage.publish_bytes(storage.join(folder, _INTERIM), b"")
        if rank == 0:
            written[METRICS_FILE] = storage.publish_bytes(storage.join(folder, METRICS_FILE), table)
        checksum, size = hashlib.sha256(table).hexdigest(), world.size
        receipt = Receipt(format=version, history=history, processes=size, metrics=checksum, sha256=written)
        storage.publish_bytes(storage.join(folder, receipt_name(rank)), receipt.model_dump_json().encode())
    except Exception:
        for name in written:
            storage.tidy(storage.join(folder, name))
        raise


def remove_old(
    run: str, last: int, metrics: pa.Table, keeps: Callable[[int], bool], protected: Collection[int], log: Log
) -> None:
    """Remove a run's old checkpoints, except the best one and the steps that `keeps` or `protected` selects.

    If the checkpoint of step `last` could not be written, only one recent checkpoint is kept, to free space
    for the next.
    """
    found = list_steps(run)
    # Checkpoints after `last` were left by a training that this run could not resume from.
    steps = [step for step, finished in found.items() if finished and step <= last]
    if storage.exists(storage.join(folder_of(run, last), receipt_name(0))):
        steps = [step for step in steps if not storage.exists(storage.join(folder_of(run, step), _INTERIM))]
        kept = {last, *steps[-KEPT:]}  # other processes may still be writing the last one
    else:
        kept = set(steps[-1:])
    kept |= set(filter(keeps, steps)) | {step for step in protected if found.get(step)}
    if JUDGED_BY in metrics.column_names:
        judged = {row["step"]: row[JUDGED_BY] for row in metrics.select(["step", JUDGED_BY]).to_pylist()}
        measured = [step for step in steps if judged.get(step) is not None]
        kept |= set(sorted(measured, key=judged.__getitem__)[:1])
    for step in found.keys() - kept:
        if found[step] or step == last:
            _remove(folder_of(run, step))
        else:
            remove_damaged(run, step, log)


def remove_damaged(run: str, step: int, log: Log) -> None:
    """Remove a run's incomplete or damaged checkpoint, and log the removal."""
    if _remove(folder_of(run, step)):
        log(f"removed the checkpoint of step {step}: it is incomplete or damaged")


def _remove(folder: str) -> bool:
    """Remove a checkpoint, except for the files of format 1. Return whether anything was removed."""
    names = [file.uri.rpartition("/")[2] for file in storage.list_files(folder)]
    if not any(name.endswith((".pt", PT_MARKER)) for name in names):
        storage.tidy(folder)
        return True
    own = [name for name in names if _OWN_FILE.fullmatch(name)]
    for name in own:
        storage.tidy(storage.join(folder, name))
    return bool(own)


def _split_into_files(tensors: Iterable[NamedTensor]) -> Iterator[list[NamedTensor]]:
    """Split named tensors into groups of about `_FILE_BYTES`, one group per checkpoint file."""
    part: list[NamedTensor] = []
    for name, tensor in tensors:
        part.append((name, tensor))
        if sum(one.nbytes for _, one in part) >= _FILE_BYTES:
            yield part
            part = []
    if part:
        yield part
