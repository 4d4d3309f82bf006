"""The stage t2i/filtered: reject low-quality and duplicate images, each with a reason.

The decisions are a pure function of the stored measures, computed in one process that sees the whole drop.
This stage finds duplicates within the drop. `t2i/deduplicated` later rejects copies of images in earlier
drops.
"""

from __future__ import annotations

import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.array_steps import open_array_steps
from nextscale.jobs.curate.catalogue import in_order, kept_rows
from nextscale.jobs.curate.originals import UNPADDED_BOX
from nextscale.jobs.curate.pictures.decisions import decide, reject_altered_copies
from nextscale.jobs.curate.pictures.measures import HIDDEN, SCORES_SCHEMA, THUMBNAIL_COLUMNS
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.stages import publish_decided, read_scores
from nextscale.jobs.curate.t2i.score import score_quantiles
from nextscale.jobs.curate.t2i.settings import FilterSettings

_THUMBNAILS = pa.schema(map(SCORES_SCHEMA.field, ("source", "reason", *THUMBNAIL_COLUMNS)))


def run(spec: JobSpec[FilterSettings], report: Reporter) -> Manifest:
    """Filter and deduplicate the drop's images, and publish the catalogue."""
    folder, wanted = only_input(spec, "t2i/scored"), spec.settings
    # The large columns are in memory only during the step that uses them.
    catalogue = with_scores(read_scores(folder, SCORES_SCHEMA.append(UNPADDED_BOX), THUMBNAIL_COLUMNS), spec)
    catalogue = in_order(
        decide(catalogue, wanted.filters, wanted.duplicates, wanted.captions, wanted.scores), HIDDEN
    )
    if wanted.altered_copies:
        stored = read_scores(folder, _THUMBNAILS)
        for name in (one for one in THUMBNAIL_COLUMNS if one in stored.column_names):
            catalogue = catalogue.append_column(name, stored[name])
        with open_array_steps(spec, report) as steps:
            catalogue = in_order(reject_altered_copies(catalogue, wanted.captions, steps), HIDDEN)
    kept = kept_rows(catalogue)
    figures = {
        "kept_bytes": sum(kept["bytes"].to_pylist()),
        "with_caption": len(kept) - kept["caption"].null_count,
        "quantiles": score_quantiles(kept),
    }
    return publish_decided(spec, report, catalogue, folder, figures, "images")
