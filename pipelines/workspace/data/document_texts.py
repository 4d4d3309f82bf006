"""Build a table of all texts of an output's documents, for searching, correcting and comparing them.

A catalogue has only the start of a long text, and none of the texts between a clip's frames.
"""

from __future__ import annotations

from collections.abc import Iterator

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.lineage.purge import find_stored_tar
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import TextSegment
from nextscale.infra.outputs.manifest import Manifest, open_table
from nextscale.jobs.common.formats.tar_reader import CuratedTar

SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("source", pa.string()),
        ("tar", pa.string()),
        ("texts", pa.list_(pa.string())),
    ]
)


def read_document_texts(folder: str, manifest: Manifest) -> pa.Table:
    """Return a row in `SCHEMA` for each document of an output. For `t2i`, no tar is read."""
    return pa.concat_tables([SCHEMA.empty_table(), *iter_document_texts(folder, manifest)])


def iter_document_texts(folder: str, manifest: Manifest) -> Iterator[pa.Table]:
    """Yield the rows of `read_document_texts` in order, for one tar or one batch of a catalogue at a time."""
    if manifest.asset.startswith("t2i/") and manifest.paths(CATALOGUE):
        with open_table(storage.join(folder, CATALOGUE)) as file:
            if {"unit", "text"} <= set(file.schema_arrow.names):
                columns = ["sample_id", "source", "status", "unit", "text"]
                yield from map(_select_captions, file.iter_batches(columns=columns, use_threads=False))
                return
    for path in manifest.paths(".tar"):
        stored = find_stored_tar(folder, path)
        found = [
            {"sample_id": one.sample_id, "source": one.metadata.get("source", ""), "tar": path}
            | {"texts": [segment.text for segment in one.segments if isinstance(segment, TextSegment)]}
            for one in (CuratedTar(folder, stored).iter_documents() if stored else ())
        ]
        yield pa.Table.from_pylist(found, SCHEMA)


def _select_captions(rows: pa.RecordBatch) -> pa.Table:
    rows = rows.filter(pc.equal(rows["status"], "kept"))
    texts = pa.ListArray.from_arrays(range(len(rows) + 1), rows["text"].cast(pa.string()))
    tars = pc.binary_join_element_wise("data/", rows["unit"], ".tar", "")
    return pa.table([rows["sample_id"], rows["source"], tars, texts], schema=SCHEMA)
