"""Step 1 of packing: divide the documents into random subsets (windows), by a hash of their ids.

Each window is then assigned to packs independently of the others.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from nextscale.infra.outputs.manifest import Receipt
from nextscale.jobs.common.formats.schemas import SCHEDULES_KEY, read_provenance
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.content_index import SCHEMA
from nextscale.jobs.pack.contents import join_tables
from nextscale.jobs.pack.exchange import publish_chunks, to_chunks
from nextscale.jobs.pack.inputs import Choice, Sides, TokenFile, read_documents
from nextscale.jobs.pack.records import DOCUMENT, HELD_OUT, NOT_SELECTED, Records, join
from nextscale.jobs.pack.steps import Context, receipt
from nextscale.jobs.pack.stored_sides import TRAINED

UNIT_DOCUMENTS = 1 << 20
"""The maximum number of documents that one work unit of the first packing step reads, to bound memory."""


def scatter(unit: Unit[tuple[TokenFile, ...]], context: Context, choice: Choice, sides: Sides) -> Receipt:
    """Read the documents of a group of token files, and write their records with one chunk per window.

    Documents that are held out or not selected are marked with a reason. The receipt holds each portion's
    numbers of tokens and pairs, the schedules that the rows use, and the image tokenizers that produced them.
    Text documents have no image tokenizer. The receipt also counts the held-out documents. Its file has the
    contents of the training side, for the stages that go on from this one.
    """
    index, found, trained = sides.load(), [], []
    for file in unit.payload:
        read = read_documents(file, choice, index)
        found.append((read.records, read.schema))
        reasons = read.records["reason"][read.records["piece"] <= 1]
        trained.append(read.documents.select_contents(reasons == 0).select(SCHEMA.names))
    path = f"{TRAINED}{unit.name.rpartition('-')[2]}.parquet"
    entry = context.output.publish_table(path, join_tables(trained, SCHEMA).combine_chunks())
    documents = join((records for records, _ in found), DOCUMENT)
    owner = context.window_of(documents["id"])
    publish_chunks(context.output, unit.name, to_chunks(documents, owner, context.windows))
    schedules = {schema.metadata[SCHEDULES_KEY].decode() for _, schema in found}
    tokenizers = {read_provenance(schema).get("tokenizer") for _, schema in found} - {None}
    views = [one for _, schema in found if (one := read_provenance(schema).get("views"))]
    optional: dict[str, Any] = {"views": views[0]} if views else {}
    return receipt(
        unit.name,
        entry,
        held_out=int((documents["reason"] == HELD_OUT).sum()),
        portions=_sums(documents, context),
        schedules=sorted(schedules),
        tokenizers=sorted(tokenizers),
        **optional,
    )


def _sums(documents: Records, context: Context) -> dict[str, dict[str, int]]:
    """Return each portion's numbers of documents, tokens and attention pairs.

    The tokens and pairs exclude documents over the token cap, because one extreme document would outweigh all
    others.
    """
    chosen = documents[documents["reason"] != NOT_SELECTED]
    portion, tokens, pairs = (np.ascontiguousarray(chosen[name]) for name in ("portion", "tokens", "pairs"))
    fits = tokens <= context.max_tokens
    sums = {}
    for number, name in enumerate(context.portions):
        if (mine := portion == number).any():
            fitting = mine & fits
            sums[name] = {
                "documents": int(mine.sum()),
                "tokens": int((tokens * fitting).sum()),
                "pairs": int((pairs * fitting).sum()),
            }
    return sums
