"""Cache the results of shards by content, so that an unchanged shard is not processed twice.

The listing of a source identifies files by size and modification time, since it cannot read them all. A
source that was copied with new times is therefore listed as changed, and `unchanged.py` recognises none of
its files. A stage is about to read such a shard anyway, so this cache can use checksums of the content.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.files.caches import write_entry
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output, Receipt, digest
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.runtime.unit_progress import count_reused
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.ingest.fetch.rounds import Pointer, read_pointer
from nextscale.jobs.ingest.sources.read import has_changed_files
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard, contents

Work = Callable[[Unit[Shard]], Receipt]


def once(spec: JobSpec[Any], work: Work) -> Work:
    """Wrap a function that processes a shard, so that it reuses cached results for unchanged shards.

    The cache key covers the shard's name and content, and the job's version, seed and settings. If the job
    has no cache folder, `work` is returned unchanged.
    """
    if spec.cache is None:
        return work
    forgotten = [storage.sha256(spec.forgotten)] if spec.forgotten else []
    made_by = digest([spec.asset, spec.version, spec.seed, as_compared(spec.settings), *forgotten])
    folder = storage.join(spec.cache, "shards", made_by[:16])
    return partial(
        _run_shard_cached, work=work, output=Output(spec.output), source=spec.settings.source, folder=folder
    )


def _run_shard_cached(unit: Unit[Shard], work: Work, output: Output, source: Source, folder: str) -> Receipt:
    """Return the cached result for a shard with the same content, or run `work` and cache its result.

    The cache in `folder` holds small pointer files, each of which names the earlier output that has a result.
    """
    shard = unit.payload
    files = contents(source, shard)
    if files is None:
        return work(unit)
    place = storage.join(folder, f"{digest([unit.name, shard.start, shard.records, files])[:32]}.json")
    # A file that changes after its checksum was taken must not leave its result under that checksum.
    return _run_cached(place, output, partial(work, unit), lambda: not has_changed_files(source, shard))


def _run_cached(
    place: str, output: Output, work: Callable[[], Receipt], is_reusable: Callable[[], bool] = lambda: True
) -> Receipt:
    """Copy the result that the pointer file at `place` refers to, or run `work` and write that pointer.

    No pointer is written if a record errored, or if `is_reusable`, which is called after the work, is false.
    """
    if (made := read_pointer(place)) is not None:
        found = [(file, storage.join(made.output, file.path)) for file in made.receipt.files]
        # Reuse the result only if the copied files still match their entries in the receipt.
        if all(output.publish(file.path, storage.read_bytes(uri), file.rows) == file for file, uri in found):
            count_reused(made.receipt.counts.total)
            return made.receipt
    receipt = work()
    if receipt.counts.errored or not is_reusable():  # A retry may succeed, so do not cache this result.
        return receipt
    pointer = Pointer(output=storage.way(place, output.uri), receipt=receipt)
    write_entry(place, pointer.model_dump_json().encode())
    return receipt
