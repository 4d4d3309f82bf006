"""The stage edit/size_matched: keep edits that have an instruction, matching sizes and a visible change.

A rejected edit gets the first reason that applies: `no_instruction`, `instruction_long`, `small`,
`size_mismatch`, `unchanged`, then `exact_duplicate`. An exact duplicate has the same images and instruction
as a kept edit earlier in source order.
"""

from __future__ import annotations

from collections.abc import Mapping

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue, reject_with_copies
from nextscale.jobs.curate.edit.rules import RULES
from nextscale.jobs.curate.edit.settings import EditFilters, EditMatchSettings
from nextscale.jobs.curate.edit.show import show_matched
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.scores.settings import Bounds
from nextscale.jobs.curate.stages import publish_decided


def run(spec: JobSpec[EditMatchSettings], report: Reporter) -> Manifest:
    """Filter the drop's edits by their stored measures, and publish the catalogue and preview sheets."""
    folder = only_input(spec, "edit/scored")
    scores = with_scores(kept_rows(read_catalogue(folder)), spec)
    catalogue = decide(scores, spec.settings.filters, spec.settings.scores)
    show_matched(Output(spec.output), report, catalogue, folder)
    return publish_decided(spec, report, catalogue, folder, {}, "edits")


def decide(scores: pa.Table, filters: EditFilters, bounds: Mapping[str, Bounds] = {}) -> pa.Table:
    """Reject edits that break a rule or are exact duplicates, by setting `status`, `reason` and `detail`.

    The table of measures must be sorted by source.
    """
    return reject_with_copies(scores, *judge(scores, RULES, filters, bounds))
