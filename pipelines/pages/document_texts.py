"""Build a table of all texts of an output's documents, for searching, correcting and comparing them.

A catalogue has only the start of a long text, and none of the texts between a clip's frames.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.document import TextSegment
from nextscale.infra.manifest import read_table
from nextscale.jobs.formats.curated_tars import iter_documents
from nextscale.pipelines.pages.home import Made

SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("source", pa.string()),
        ("tar", pa.string()),
        ("texts", pa.list_(pa.string())),
    ]
)

_WHOLE_IN_CATALOGUE = ("t2i", "edit", "subject", "thinking")


def has_further_texts(made: Made) -> bool:
    """Return whether an output's documents may have texts that its catalogue lacks."""
    key = made.asset.key
    is_listed = key.partition("/")[0] in _WHOLE_IN_CATALOGUE and key not in ("edit/mixed", "edit/corrected")
    return bool(made.asset.tokens) and not is_listed


def read_document_texts(made: Made) -> pa.Table:
    """Return a row in `SCHEMA` for each document of an output. For `t2i`, no tar is read."""
    if made.asset.tokens == "t2i" and CATALOGUE in made.rows:
        rows = read_table(
            storage.join(made.folder, CATALOGUE), ["sample_id", "source", "status", "unit", "text"]
        )
        if {"unit", "text"} <= set(rows.column_names):
            rows = rows.filter(pc.equal(rows["status"], "kept"))
            texts = pa.ListArray.from_arrays(range(len(rows) + 1), rows["text"].combine_chunks())
            tars = pc.binary_join_element_wise("data/", rows["unit"], ".tar", "")
            return pa.table([rows["sample_id"], rows["source"], tars, texts], schema=SCHEMA)
    tables = [SCHEMA.empty_table()]
    for path in made.manifest.paths(".tar"):
        found = [
            {"sample_id": one.sample_id, "source": one.metadata.get("source", ""), "tar": path}
            | {"texts": [segment.text for segment in one.segments if isinstance(segment, TextSegment)]}
            for one in iter_documents(made.folder, path)
        ]
        tables.append(pa.Table.from_pylist(found, SCHEMA))
    return pa.concat_tables(tables)
