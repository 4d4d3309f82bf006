"""The stage edit/audited: reject bad edits and bad subsets, and publish the other edits as documents.

Each unit re-reads the original bytes of its kept edits from the source and publishes one tar. The catalogue
has one row per input record of the drop, including the records that earlier stages rejected.
"""

from __future__ import annotations

from collections import Counter
from functools import partial

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.manifest import Manifest, Output, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, list_changed, mark_changed, read_catalogue, reject
from nextscale.jobs.curate.edit.documents import documents
from nextscale.jobs.curate.edit.settings import EditAuditSettings
from nextscale.jobs.curate.edit.show import show_audited
from nextscale.jobs.curate.edit.subsets import DROPPED, why_bad
from nextscale.jobs.curate.sharing import commit_documents
from nextscale.jobs.curate.texts.findings import check_columns
from nextscale.jobs.curate.writing import write
from nextscale.jobs.ingest.sources.settings import TableSource, part_of
from nextscale.jobs.ingest.sources.shards import read_shards


def run(spec: JobSpec[EditAuditSettings], report: Reporter) -> Manifest:
    """Reject the drop's bad edits and all edits of rejected subsets, and publish the rest as documents."""
    settings, folder = spec.settings, only_input(spec, "edit/judged")
    dropped = read_table(storage.join(only_input(spec, "edit/subsets"), DROPPED))
    bad_subsets = set(dropped["subset"].to_pylist())
    judged = kept_rows(read_catalogue(folder))
    reasons: list[str | None] = []
    details = why_bad(judged, settings.min_score, settings.max_changed)
    for number, subset in enumerate(judged["subset"].to_pylist()):
        if details[number] is not None:
            reasons.append("bad_edit")
        elif subset in bad_subsets:
            reasons.append("bad_subset")
            details[number] = f"too many edits of {subset!r} are bad"
        else:
            reasons.append(None)
    own = reject(judged, reasons, details)
    if settings.check_texts:
        own = check_columns(own, {"instruction": "instruction"})
    # A table can give an edit a group, which its catalogue row does not have.
    parts = (part_of(settings.source, shard.part) for shard in read_shards(folder))
    is_reusable = not any(isinstance(one, TableSource) for one in parts)
    catalogue, entry, tars = write(
        spec,
        report,
        own,
        folder,
        partial(documents, source=settings.source),
        "edits",
        redact=settings.redact,
        is_reusable=is_reusable,
    )
    own = mark_changed(own, list_changed(catalogue))
    scored = only_input(spec, "edit/scored")
    show_audited(Output(spec.output), report, catalogue, own, scored)
    kept = kept_rows(own)
    figures = {
        "units": len(tars),
        "media_bytes": sum(kept["bytes"].to_pylist()),
        "tasks": dict(sorted(Counter(kept["task"].to_pylist()).items())),
    }
    return commit_documents(spec, [entry, *tars], count_rows(own), figures)
