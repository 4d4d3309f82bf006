"""Join a catalogue that only names its records with the catalogues of the stages before it.

`edit/mixed` stores neither the scores of its edits nor the edits that earlier stages have rejected. The
joined table has both, so the gallery can show a family's final dataset like any other stage. It is a
temporary file of the web UI, and changes no output.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.jobs.curate.catalogue import with_stage

_LOCATING = ("shard", "unit", "offset")
"""The columns that locate a record in the tars of its own stage, and would mislead in another stage."""


def join_catalogues(final: tuple[str, str], earlier: Sequence[tuple[str, str]], out: Path) -> None:
    """Write the final catalogue's rows with the earlier rows' columns, and add the earlier rejections.

    A column that both sides have comes from the final catalogue. The rows are in the order of the earlier
    catalogues. Only the final catalogue and the names are held in memory, because the others are much wider.

    Args:
        final: the key of the final asset, and the local path of its catalogue.
        earlier: such a pair for each catalogue that the final records come from.
        out: the Parquet file to write.
    """
    own = _add_stage(pq.read_table(final[1]), final[0]).combine_chunks()
    schema = _combine_schemas([own.schema, *(pq.read_schema(path) for _, path in earlier)])
    names = (
        chunk for _, path in earlier for chunk in pq.read_table(path, columns=["source"])["source"].chunks
    )
    partners = pc.index_in(pa.chunked_array(names, own["source"].type), own["source"])
    unfinished, start = out.with_suffix(".unfinished"), 0
    with pq.ParquetWriter(unfinished, schema) as writer:
        for key, path in earlier:
            for batch in pq.ParquetFile(path).iter_batches():
                rows = _conform(_add_stage(pa.table(batch), key), schema)
                writer.write_table(_overlay(rows, own, partners.slice(start, len(rows))))
                start += len(rows)
        # The earlier outputs lack some records if they were rebuilt after the final one.
        is_alone = np.ones(len(own), bool)
        is_alone[partners.drop_null().to_numpy()] = False
        writer.write_table(_conform(own.filter(is_alone), schema))
    unfinished.replace(out)


def _overlay(rows: pa.Table, own: pa.Table, partners: pa.ChunkedArray) -> pa.Table:
    """Give earlier rows the values of their `partners` in `own`. Drop the kept rows that have no partner."""
    has_partner, later = partners.is_valid(), _conform(own.take(partners), rows.schema)
    columns = [
        pc.if_else(has_partner, later[name], rows[name]) if name in own.column_names else rows[name]
        for name in rows.column_names
    ]
    return pa.table(columns, rows.schema).filter(pc.or_(has_partner, pc.not_equal(rows["status"], "kept")))


def _add_stage(table: pa.Table, key: str) -> pa.Table:
    return table if "stage" in table.column_names else with_stage(table, key)


def _combine_schemas(schemas: Sequence[pa.Schema]) -> pa.Schema:
    """Return the columns of all schemas, each with its type in the first schema that has it."""
    types: dict[str, pa.DataType] = {}
    for field in (field for schema in schemas for field in schema if field.name not in _LOCATING):
        types.setdefault(field.name, field.type)
    return pa.schema(types.items())


def _conform(table: pa.Table, schema: pa.Schema) -> pa.Table:
    """Convert a table to a schema. A column is null if it is missing, or has that name for something else."""

    def convert(field: pa.Field) -> pa.ChunkedArray | pa.Array:
        with suppress(KeyError, pa.ArrowInvalid, pa.ArrowNotImplementedError):
            return table[field.name].cast(field.type)
        return pa.nulls(len(table), field.type)

    return pa.table(list(map(convert, schema)), schema)
