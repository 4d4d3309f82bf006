"""Join the stored scores of plug-ins to the table of measures that a filter stage uses."""

from __future__ import annotations

from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, only_input
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.scores.settings import score_key


def with_scores(records: pa.Table, spec: JobSpec[Any]) -> pa.Table:
    """Add the columns of every plug-in score that has limits in the job's settings to the records.

    If a score failed for a record, the record gets the reason and detail of that failure.
    """
    family = spec.asset.partition("/")[0]
    # Go in reverse, so that the first of several failures is the one that stays.
    for name in sorted(spec.settings.scores, reverse=True):
        if name in records.column_names:  # A recipe may have a score called `split`.
            where = f"curation.{family}.scores.{name}"
            raise UserError("the source's splits need this column", where, "Give the score another name")
        found = rows_for(records, only_input(spec, score_key(family, name)))
        for column in ("reason", "detail"):
            merged = pc.coalesce(found[column], records[column])
            records = records.set_column(records.schema.get_field_index(column), column, merged)
        records = records.append_column(name, found[name])
        for label in found.column_names[found.column_names.index(name) + 1 :]:
            records = records.append_column(label, found[label])
    return records


def rows_for(records: pa.Table, folder: str) -> pa.Table:
    """Read the rows that match `records` from a plug-in's catalogue, in the order of `records`."""
    stored = read_catalogue(folder)
    rows = pc.index_in(records["source"], stored["source"].combine_chunks())
    assert not rows.null_count, "the plug-in got every record that was measured"
    return stored.take(rows)
