"""Reuse the results of shards whose content was processed before.

A listing identifies files by size and time, since it cannot read them all. So a source that was copied with
new times is listed as changed, and so is a whole drop in which one file changed. Here, where a shard is about
to be read anyway, its content decides.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from nextscale.infra import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.manifest import Output, Receipt, digest
from nextscale.jobs.fetch.rounds import Pointer, read_pointer
from nextscale.jobs.fingerprints.places import as_compared
from nextscale.jobs.runtime.units import Unit
from nextscale.jobs.sources.read import has_changed_files
from nextscale.jobs.sources.settings import Source
from nextscale.jobs.sources.shards import Shard, contents

Work = Callable[[Unit[Shard]], Receipt]


def once(spec: JobSpec[Any], work: Work) -> Work:
    """Wrap work on shards of the settings' source to run once per content, name and settings."""
    if spec.cache is None:
        return work
    forgotten = [storage.sha256(spec.forgotten)] if spec.forgotten else []
    made_by = digest([spec.asset, spec.version, spec.seed, as_compared(spec.settings), *forgotten])
    folder = storage.join(spec.cache, "shards", made_by[:16])
    return partial(_once, work=work, output=Output(spec.output), source=spec.settings.source, folder=folder)


def _once(unit: Unit[Shard], work: Work, output: Output, source: Source, folder: str) -> Receipt:
    """Reuse the result that a pointer in the folder leads to, or do the work and leave a pointer."""
    shard = unit.payload
    files = contents(source, shard)
    if files is None:
        return work(unit)
    place = storage.join(folder, f"{digest([unit.name, shard.start, shard.records, files])[:32]}.json")
    # A file that changes after its checksum was taken must not leave its result under that checksum.
    return _once_at(place, output, partial(work, unit), lambda: not has_changed_files(source, shard))


def _once_at(
    place: str, output: Output, work: Callable[[], Receipt], is_reusable: Callable[[], bool] = lambda: True
) -> Receipt:
    """The same for any work, given the place of its pointer. `is_reusable` is called after the work."""
    if (made := read_pointer(place)) is not None:
        found = [(file, storage.join(made.output, file.path)) for file in made.receipt.files]
        # Copied to this output, the files must be as the receipt says.
        if all(output.publish(file.path, storage.read_bytes(uri), file.rows) == file for file, uri in found):
            return made.receipt
    receipt = work()
    if receipt.counts.errored or not is_reusable():  # a retry may succeed
        return receipt
    pointer = Pointer(output=storage.way(place, output.uri), receipt=receipt)
    storage.publish_bytes(place, pointer.model_dump_json().encode())
    return receipt
