"""The stage subject/grouped: select the images of each group that can be paired.

A rejected image gets the first reason that applies. The filters of text-to-image curation come first. Their
duplicate search is limited to each group, where a pair of near copies would teach copying. Then
`alone` rejects an image whose group has no other image left. A group is limited to one drop.
"""

from __future__ import annotations

from collections import Counter
from itertools import groupby

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import in_order, kept_rows, reject, set_column
from nextscale.jobs.curate.originals import UNPADDED_BOX
from nextscale.jobs.curate.pictures.decisions import decide
from nextscale.jobs.curate.pictures.measures import HIDDEN, THUMBNAIL_COLUMNS
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.stages import publish_decided, read_scores
from nextscale.jobs.curate.subject.rules import IN_LARGE_GROUP
from nextscale.jobs.curate.subject.score import SCHEMA
from nextscale.jobs.curate.subject.settings import GroupSettings
from nextscale.jobs.curate.subject.show import show_grouped


def run(spec: JobSpec[GroupSettings], report: Reporter) -> Manifest:
    """Filter and deduplicate the drop's images group by group, and publish the catalogue."""
    folder = only_input(spec, "subject/scored")
    scores = with_scores(read_scores(folder, SCHEMA.append(UNPADDED_BOX), THUMBNAIL_COLUMNS), spec)
    catalogue = in_order(decide_groups(scores, spec.settings), HIDDEN)
    show_grouped(Output(spec.output), report, catalogue, folder)
    sizes = Counter(kept_rows(catalogue)["group"].to_pylist())
    figures = {
        "groups": len(sizes),
        "largest_group": max(sizes.values(), default=0),
        "pairs": sum(n * (n - 1) // 2 for n in sizes.values()),
    }
    return publish_decided(spec, report, catalogue, folder, figures, "images")


def decide_groups(scores: pa.Table, settings: GroupSettings) -> pa.Table:
    """Filter and deduplicate the images of each group, mark the large groups, and reject lone images.

    This sets the columns `status`, `reason`, `detail`, `duplicate_of` and `in_large_group` in the table of
    measures.
    """
    ordered = scores.sort_by([("group", "ascending"), ("source", "ascending")])
    # The empty table supplies the columns if there is no group.
    decided = [_decide_group(ordered.slice(0, 0), settings)]
    start = 0
    for _, members in groupby(ordered["group"].to_pylist()):
        length = len(list(members))
        decided.append(_decide_group(ordered.slice(start, length), settings))
        start += length
    return pa.concat_tables(decided).sort_by("source")


def _decide_group(scores: pa.Table, settings: GroupSettings) -> pa.Table:
    """Filter and deduplicate the images of one group, whose rows must be sorted by source."""
    table = decide(scores, settings.filters, settings.duplicates, Captions(), settings.scores)
    reasons, details = table["reason"].to_pylist(), table["detail"].to_pylist()
    left = [number for number, reason in enumerate(reasons) if reason is None]
    if len(left) == 1:
        reasons[left[0]], details[left[0]] = "alone", f"the group has {len(table)}"
    table = set_column(table, IN_LARGE_GROUP, [len(left) > settings.max_group] * len(table), pa.bool_())
    return reject(table, reasons, details)
