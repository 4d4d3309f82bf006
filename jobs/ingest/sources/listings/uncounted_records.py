"""Check that the first stage's catalogue has every record of a listing that has no total record count.

A listing has no total if any of its shards can only be counted by reading it, as is the case for a tar.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.ingest.sources import read
from nextscale.jobs.ingest.sources.places import video_of
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard, get_listed_name


def lost_records(source: Source, shards: list[Shard], rows: pa.Table) -> Iterator[str]:
    """Yield a message for each shard or file whose records are missing from the catalogue `rows`.

    A shard or file without rows is read again, and counts as empty only if that also gives no record.
    """
    found = _by_shard(rows)
    for shard in shards:
        names, files = found[shard.name], {file.uri for file in shard.files}
        if shard.records:
            if shard.records != len(names):
                yield f"shard {shard.name} lists {shard.records} records, the catalogue has {len(names)}"
        elif read.has_changed_files(source, shard):  # Reading a changed shard again would prove nothing.
            continue
        elif not names:
            if name := next(read.list_names(source, shard), None):
                yield f"shard {shard.name} gave no row, but has the record {name!r}"
        elif (used := files.intersection(map(video_of, names))) and (left := frozenset(files - used)):
            # In this source, records are files. The remaining files should be captions and other companions.
            yield from (f"{name!r} gave no row" for name in read.list_names(source, shard) if name in left)


def files_without_records(shards: list[Shard], rows: pa.Table) -> list[str]:
    """Return the names of the non-empty files that occur only in shards without any catalogue row."""
    found = _by_shard(rows)
    used = {file.uri for shard in shards if found[shard.name] for file in shard.files}
    return sorted({file.uri for shard in shards for file in shard.files if file.bytes} - used)


def find_damaged_tars(rows: pa.Table) -> list[str]:
    """Return the names of the tars that could be read only in part, given the catalogue's rows."""
    markers = rows.filter(pc.equal(rows["reason"], "truncated_tar"))["source"].to_pylist()
    return sorted({name.partition("#")[0] for name in markers})


def _by_shard(rows: pa.Table) -> defaultdict[str, list[str]]:
    found = defaultdict[str, list[str]](list)
    for shard, name in zip(rows["shard"].to_pylist(), rows["source"].to_pylist(), strict=True):
        found[get_listed_name(shard)].append(name)
    return found
