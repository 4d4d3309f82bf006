"""The stage t2i/scored: decode, measure and hash every image of a drop, without applying thresholds.

`data/<shard>.scores.parquet` has the measures, the colours and luminance that are used to find duplicates,
and a thumbnail. Only records that the source cannot read or that cannot be decoded are rejected.
"""

from __future__ import annotations

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.curate.catalogue import kept_rows, quantiles
from nextscale.jobs.curate.pictures.measures import SCORES_SCHEMA, measures
from nextscale.jobs.curate.pictures.settings import ScoreSettings
from nextscale.jobs.curate.stages import measure

_SIZES = ("width", "height", "bytes")
_MEASURES = tuple(field.name for field in SCORES_SCHEMA if pa.types.is_floating(field.type))


def run(spec: JobSpec[ScoreSettings], report: Reporter) -> Manifest:
    """Decode and measure the drop's images, and publish their catalogue."""
    catalogue, files = measure(spec, report, measures(spec.settings, spec.earlier), "images")
    return commit(spec, files, count_rows(catalogue), {"quantiles": score_quantiles(kept_rows(catalogue))})


def score_quantiles(kept: pa.Table) -> dict[str, dict[str, float]]:
    """Return the quantiles of each size and measure of the given images, to help users choose thresholds."""
    return {name: quantiles(kept[name]) for name in (*_SIZES, *_MEASURES)} if len(kept) else {}
