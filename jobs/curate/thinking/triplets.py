"""The stage thinking/triplets: filter a source's triplets, reject duplicates, and write the documents."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.curate.catalogue import (
    kept_rows,
    list_changed,
    mark_changed,
    read_catalogue,
    reject_with_copies,
)
from nextscale.jobs.curate.originals import ShardRows, read_originals
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.texts.findings import check_columns
from nextscale.jobs.curate.thinking.documents import triplet_document
from nextscale.jobs.curate.thinking.rules import RULES
from nextscale.jobs.curate.thinking.settings import TripletSettings
from nextscale.jobs.curate.thinking.show import show_thinking
from nextscale.jobs.curate.writing import write
from nextscale.jobs.ingest.sources.settings import Source


def run(spec: JobSpec[TripletSettings], report: Reporter) -> Manifest:
    """Filter and deduplicate the drop's triplets, and publish the kept triplets as documents."""
    folder = only_input(spec, "thinking/scored")
    scored = with_scores(kept_rows(read_catalogue(folder)), spec)
    own = reject_with_copies(scored, *judge(scored, RULES, spec.settings.filters, spec.settings.scores))
    if spec.settings.check_texts:
        own = check_columns(own, {"instruction": "instruction", "reasoning": "reply"})
    documents = partial(triplet_documents, source=spec.settings.source)
    catalogue, entry, tars = write(
        spec, report, own, folder, documents, "triplets", redact=spec.settings.redact
    )
    own = mark_changed(own, list_changed(catalogue))
    show_thinking(Output(spec.output), report, catalogue, ("scored", "triplets"), tars)
    return commit_documents(spec, [entry, *tars], count_rows(own), {"units": len(tars)})


def triplet_documents(part: ShardRows, source: Source) -> Iterator[tuple[Document, Media]]:
    """Re-read a unit's images, and yield the document of each triplet that has not changed."""
    originals = read_originals(part, source, skip_changed=True)
    return (triplet_document(row, image, {}, row["sample_id"]) for row, image in originals)
