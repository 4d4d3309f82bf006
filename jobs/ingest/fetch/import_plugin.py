"""The job behind `<family>/imported` calls a source plug-in once per shard and stores the yielded records.

The catalogue lists every record. An unusable record is stored with its reason, and the stage that measures
the records later counts it as errored. In a mix, the shards of other parts are passed on unchanged.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, CATALOGUE, PLUGIN_FAILED, Counts, count_rows
from nextscale.infra.outputs.document import Family, sample_id
from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_table
from nextscale.infra.plugins.host import Host, PluginError
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.ray_units import require_gpus
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.ingest.sources import RECORD_TYPES, AnyRecord
from nextscale.jobs.ingest.sources.read import list_names
from nextscale.jobs.ingest.sources.readers.plugin_reader import SUFFIX, as_table, sizes
from nextscale.jobs.ingest.sources.readers.plugin_records import as_record
from nextscale.jobs.ingest.sources.settings import FetchSettings, PluginSource, Source, part_of
from nextscale.jobs.ingest.sources.shards import Shard, publish_shards, read_shards, without_versions

FILE_BYTES = 128 << 20
"""The size at which a file of imported records is closed, because a worker holds the file in memory."""

_LISTED = ".listed.parquet"
_SCHEMA = pa.schema([*BASE_FIELDS, ("shard", pa.string())])


def run(spec: JobSpec[FetchSettings], report: Reporter) -> Manifest:
    """Import a drop's shards from the source plug-in, and write the records, catalogue and shard listing.

    Raises:
        UserError: the plug-in cannot be loaded, stops before its end, or yields only unusable records.
    """
    output, source, ((folder,),) = Output(spec.output), spec.settings.source, spec.inputs.values()
    family, shards = spec.asset.partition("/")[0], read_shards(folder)
    require_gpus(spec.resources, spec.asset)
    work = partial(_import, output=output, source=source, family=family)
    units = [Unit(shard.name, shard) for shard in shards]
    receipts = run_units(output, units, work, report, spec.resources, noun="shards")
    published = [file for receipt in receipts for file in receipt.files]
    lists = [
        read_table(storage.join(output.uri, one.path)) for one in published if one.path.endswith(_LISTED)
    ]
    catalogue = merge_sorted(lists, "source")
    made = [
        one
        for pair in zip(shards, receipts, strict=True)
        for one in _iter_stored_shards(output, source, *pair)
    ]
    files = [output.publish_table(CATALOGUE, catalogue), publish_shards(output, without_versions(made))]
    failed = [receipt.metadata for receipt in receipts if receipt.metadata["unusable"]]
    figures = {"unusable": sum(one["unusable"] for one in failed)}
    figures |= {"first_unusable": failed[0]["first"]} if failed else {}
    return commit(spec, files + published, count_rows(catalogue), figures)


def _iter_stored_shards(output: Output, source: Source, shard: Shard, receipt: Receipt) -> Iterator[Shard]:
    """Yield the shards that later stages read in place of an input shard: one per file of imported records.

    A shard that does not come from a plug-in is yielded unchanged.
    """
    if not isinstance(part_of(source, shard.part), PluginSource):
        yield shard
    for number, file in enumerate(file for file in receipt.files if file.path.endswith(SUFFIX)):
        stored = FileInfo(storage.join(output.uri, file.path), file.bytes, "")
        yield Shard(f"{shard.name}-{number:06d}", (stored,), file.rows, part=shard.part)


def _import(unit: Unit[Shard], output: Output, source: Source, family: Family) -> Receipt:
    """Store the records that the plug-in yields for one shard, and list them for the catalogue."""
    shard, plugin = unit.payload, part_of(source, unit.payload.part)
    names: list[str] = []
    unusable: list[str] = []
    files: list[FileEntry] = []
    if isinstance(plugin, PluginSource):
        for records in _batch_records(_records(plugin, shard, family), plugin.shard_records):
            names += (record.source for record in records)
            unusable += (f"{record.source}: {record.detail}" for record in records if record.reason)
            path = f"data/{unit.name}-{len(files):06d}{SUFFIX}"
            files.append(output.publish_table(path, as_table(family, records)))
            if len(unusable) == len(names) > 1:
                what = f"the plug-in's first {len(names)} records are unusable, such as {unusable[0]}"
                raise UserError(what, plugin.target, "Fix the plug-in")
    else:
        names = list(list_names(source, shard))
    rows = [
        {
            "sample_id": sample_id(family, [name.encode()]),
            "source": name,
            "status": "kept",
            "shard": shard.name,
        }
        for name in names
    ]
    listed = output.publish_table(f"data/{unit.name}{_LISTED}", pa.Table.from_pylist(rows, _SCHEMA))
    metadata: dict[str, Any] = {"unusable": len(unusable), "first": next(iter(unusable), None)}
    counts = Counts(total=len(names), kept=len(names))
    return Receipt(unit=unit.name, files=(listed, *files), counts=counts, metadata=metadata)


def _records(plugin: PluginSource, shard: Shard, family: Family) -> Iterator[AnyRecord]:
    """Call the plug-in for one shard and yield its records. In a mix, their names start with the part's."""
    prefix = f"{shard.part}/" if shard.part else ""
    with Host(plugin) as host:
        method = None if host.has("__call__") else "__iter__"
        asked = {"shard": shard.start, "shards": plugin.shards}
        keywords = {name: value for name, value in asked.items() if name in host.parameters(method)}
        if plugin.shards > 1 and "shard" not in keywords:
            fix = "Give it the parameters `shard` and `shards`, or remove `shards` from the recipe"
            raise UserError(f"the plug-in would yield every record {plugin.shards} times", plugin.target, fix)
        values = host.stream_each(check=partial(as_record, family), method=method, keywords=keywords)
        for number, value in enumerate(islice(values, plugin.limit)):
            place = f"{shard.start:06d}#{number:09d}"
            if isinstance(value, PluginError):
                yield RECORD_TYPES[family](prefix + place, reason=PLUGIN_FAILED, detail=value.detail)
            else:
                yield replace(value, source=prefix + (value.source or place))


def _batch_records(records: Iterator[AnyRecord], most: int) -> Iterator[list[AnyRecord]]:
    """Yield the records in batches, closing a batch at `most` records or at `FILE_BYTES`."""
    held: list[AnyRecord] = []
    size = 0
    for record in records:
        held.append(record)
        size += sum(sizes(vars(record)))
        if len(held) >= most or size >= FILE_BYTES:
            yield held
            held, size = [], 0
    if held:
        yield held
