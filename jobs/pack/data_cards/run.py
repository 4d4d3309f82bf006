"""Run the job behind `cards/<stage>`, which writes a stage's data card as JSON and as Markdown."""

from __future__ import annotations

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.pack.data_cards.card import JSON, make_card
from nextscale.jobs.pack.data_cards.markdown import as_markdown
from nextscale.jobs.pack.data_cards.settings import MARKDOWN, CardSettings


def run(spec: JobSpec[CardSettings], report: Reporter) -> Manifest:
    """Write a stage's data card as JSON and Markdown, and return a manifest that counts its documents."""
    output, card = Output(spec.output), make_card(spec.settings, spec.inputs)
    files = [
        output.publish(JSON, card.model_dump_json(indent=1).encode()),
        output.publish(MARKDOWN, as_markdown(card).encode()),
    ]
    documents = sum(one.documents for one in card.portions)
    report.progress(documents, documents, "documents")
    return commit(spec, files, Counts(total=documents, kept=documents), {})
