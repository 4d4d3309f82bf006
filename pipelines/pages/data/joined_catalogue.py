"""Join a catalogue that only names its records with the catalogues of the stages before it.

`edit/mixed` stores neither the scores of its edits nor the edits that earlier stages have rejected. The
joined table has both, so the gallery can show a family's final dataset like any other stage. It is a
temporary file of the web UI, and changes no output.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path

import duckdb

_LOCATING = ("shard", "unit", "offset")
"""The columns that locate a record in the tars of its own stage, and would mislead in another stage."""


def join_catalogues(
    cursor: duckdb.DuckDBPyConnection, final: tuple[str, str], earlier: Mapping[str, Sequence[str]], out: Path
) -> None:
    """Write the final catalogue's rows with the earlier rows' columns, and add the earlier rejections.

    A column that both sides have comes from the final catalogue.

    Args:
        cursor: a new cursor, in which temporary views are created.
        final: the key of the final asset, and the local path of its catalogue.
        earlier: the local paths of the catalogues of each asset that the final records come from.
        out: the Parquet file to write.
    """
    own = _create_view(cursor, "own", final[0], [final[1]])
    names = [f"earlier_{number}" for number in range(len(earlier))]
    columns = [
        _create_view(cursor, name, key, earlier[key]) for name, key in zip(names, earlier, strict=True)
    ]
    added = [name for name in dict.fromkeys(name for some in columns for name in some) if name not in own]
    before = " UNION ALL BY NAME ".join(f"FROM {name}" for name in names)
    selected = ", ".join(["own.*", *(f"before.{_quote(name)}" for name in added)])
    query = f"""
        WITH before AS NOT MATERIALIZED ({before})
        SELECT {selected} FROM own LEFT JOIN before USING (source, sample_id)
        UNION ALL BY NAME
        SELECT before.* FROM before ANTI JOIN own USING (source, sample_id) WHERE status != 'kept'
        ORDER BY source
    """
    unfinished = out.with_suffix(".unfinished")
    cursor.sql(query).write_parquet(str(unfinished))
    unfinished.replace(out)


def _create_view(cursor: duckdb.DuckDBPyConnection, name: str, key: str, paths: Sequence[str]) -> list[str]:
    """Create a view of an asset's catalogues in which each row names its stage, and return its columns."""
    rows = cursor.read_parquet(list(paths), union_by_name=True)
    columns = [_quote(one) for one in rows.columns if one not in _LOCATING]
    if "stage" not in rows.columns:
        columns.append(f"'{key.partition('/')[2]}' AS stage")
    view = rows.project(", ".join(columns))
    cursor.register(name, view)
    return view.columns


def _quote(column: str) -> str:
    """Quote a column's name for SQL. A plug-in's column may have any name."""
    return '"' + column.replace('"', '""') + '"'
