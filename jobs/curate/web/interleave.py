"""The stage web/interleaved: write the pieces of the kept pages as interleaved documents.

The catalogue has a row for every piece, so the text that no document holds is counted too.
"""

from __future__ import annotations

from functools import partial

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, list_changed, mark_changed, read_catalogue
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.show import show_stages
from nextscale.jobs.curate.web.documents import PIECE, build_documents, list_piece_rows
from nextscale.jobs.curate.web.score import PICTURE
from nextscale.jobs.curate.web.settings import PageWriteSettings
from nextscale.jobs.curate.web.show import show_interleaved
from nextscale.jobs.curate.writing import write

_PIECE_FIELDS = (
    pa.field("page", pa.string()),
    pa.field("parents", pa.list_(pa.string())),
    *map(PIECE.field, ("text_start", "content_hash")),
    *map(PICTURE.field, ("width", "height")),
)


def run(spec: JobSpec[PageWriteSettings], report: Reporter) -> Manifest:
    """Publish each piece that has an image, and is no copy of another piece, as a document."""
    output, folder = Output(spec.output), only_input(spec, "web/filtered")
    pages = kept_rows(read_catalogue(folder))
    own, documents = _judge_pieces(pages), partial(build_documents, source=spec.settings.source)
    catalogue, entry, tars = write(
        spec, report, own, folder, documents, "documents", redact=spec.settings.redact
    )
    own = mark_changed(own, list_changed(catalogue))
    show_stages(output, report, catalogue, ("scored", "filtered", "interleaved"), "Pages and their pieces")
    show_interleaved(output, report, kept_rows(catalogue))
    kept = sum(kept_rows(own)["text_bytes"].to_pylist())
    metrics = {
        "pages": len(pages),
        "images": sum(map(len, kept_rows(own)["pictures"].to_pylist())),
        "text_bytes": kept,
        "text_bytes_left_out": sum(own["text_bytes"].to_pylist()) - kept,
    }
    return commit_documents(spec, [entry, *tars], count_rows(own), metrics)


def _judge_pieces(pages: pa.Table) -> pa.Table:
    rows = [piece for page in pages.to_pylist() for piece in list_piece_rows(page)]
    firsts = dict[str, str]()
    for row in rows:
        if not row["pictures"]:
            detail = f"{row['text_bytes']:,} bytes that no document with an image has room for"
            row.update(status="rejected", reason="only_text", detail=detail)
        elif (first := firsts.setdefault(row["content_hash"], row["source"])) != row["source"]:
            row.update(status="rejected", reason="exact_duplicate", detail=f"of {first}")
    return pa.Table.from_pylist(rows, pa.schema([*pages.schema, *_PIECE_FIELDS]))
