"""The signatures of a home's forgotten images, by which curation rejects them from then on.

`<home>/forgotten-images.parquet` follows `forgotten.json`, so lists of earlier releases get signatures too.
"""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.infra import storage
from nextscale.infra.document import parse_id
from nextscale.infra.families import SOURCE_SPECS, families_with_records
from nextscale.infra.manifest import read_table, table_bytes
from nextscale.jobs.curate.forgotten import SCHEMA, read_signatures

SIGNATURES = "forgotten-images.parquet"

SCORED = tuple(SOURCE_SPECS[family].measuring_stage for family in families_with_records("image"))
"""The stages whose records are one image each."""


def update_signatures(home: str) -> str | None:
    """Bring the table up to date with the list, and return its URI; None if nothing is forgotten."""
    uri, ids = storage.join(home, SIGNATURES), set(map(parse_id, read_forgotten(home)))
    rows = {row["sample_id"]: row for row in read_signatures(uri).to_pylist()}
    if ids != rows.keys():
        rows |= {row["sample_id"]: row for row in signatures_of(home, ids - rows.keys()).to_pylist()}
        table = pa.Table.from_pylist([rows.get(one, {"sample_id": one}) for one in sorted(ids)], SCHEMA)
        storage.publish_bytes(uri, table_bytes(table))
    return uri if ids else None


def signatures_of(home: str, ids: set[int]) -> pa.Table:
    """Those of the samples that are images."""
    wanted = pa.array(ids, pa.uint64())
    found = (table.filter(pc.is_in(table["sample_id"], wanted)) for table in (measured(home) if ids else ()))
    return pa.Table.from_pylist([row for table in found for row in table.to_pylist()], SCHEMA)


def measured(home: str) -> Iterator[pa.Table]:
    """The signatures of all images that were ever measured in a home, shard by shard."""
    for key in SCORED:
        for file in storage.list_files(storage.join(home, "curated", key)):
            if file.uri.endswith(".scores.parquet"):
                table = read_table(file.uri, SCHEMA.names)
                yield table.filter(table["sha256"].is_valid())
