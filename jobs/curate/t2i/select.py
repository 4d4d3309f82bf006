"""The stage t2i/selected: filter images by aesthetic score, and remove semantic duplicates.

The rejection reasons are `low_aesthetic` and then `embedding_duplicate`. Among the images of a drop with
similar embeddings, the most useful image is kept. The stage uses only stored scores and embeddings, and opens
no image.
"""

from __future__ import annotations

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.array_steps import ArraySteps, open_array_steps
from nextscale.jobs.curate.catalogue import (
    kept_rows,
    list_changed,
    mark_changed,
    merge,
    quantiles,
    read_catalogue,
    reject,
    set_column,
)
from nextscale.jobs.curate.pictures.decisions import by_worth
from nextscale.jobs.curate.pictures.embeddings import Halves, read_embeddings
from nextscale.jobs.curate.pictures.semantic_search import find_semantic_duplicates
from nextscale.jobs.curate.pictures.thresholds import encoder_figures, with_thresholds
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.t2i.rules import SELECTION
from nextscale.jobs.curate.t2i.settings import Selection, SelectSettings


def run(spec: JobSpec[SelectSettings], report: Reporter) -> Manifest:
    """Reject the drop's low-scoring images and semantic duplicates. Publish the catalogue and sheets."""
    folder, embedded = only_input(spec, "t2i/filtered"), only_input(spec, "t2i/embedded")
    # Both tables are sorted by source.
    catalogue, rated = kept_rows(read_catalogue(folder)), read_catalogue(embedded)
    rated = rated.filter(pc.is_in(rated["source"], catalogue["source"].combine_chunks()))
    assert rated["source"].equals(catalogue["source"]), "some filtered images have no embedding"
    marked = mark_changed(catalogue.append_column("aesthetic", rated["aesthetic"]), list_changed(rated))
    catalogue, changed = kept_rows(marked), marked.filter(pc.not_equal(marked["status"], "kept"))
    vectors_ND = read_embeddings(embedded, catalogue["source"].to_pylist())
    order = by_worth(catalogue, spec.settings.captions)
    figures = encoder_figures(embedded, spec.settings.selection)
    with open_array_steps(spec, report) as steps:
        catalogue = select(
            catalogue, vectors_ND, with_thresholds(spec.settings.selection, figures), order, steps
        )
    figures |= {"aesthetic": quantiles(kept_rows(catalogue)["aesthetic"])}
    catalogue = merge([catalogue, changed]) if len(changed) else catalogue
    return publish_decided(spec, report, catalogue, folder, figures, "images")


def select(
    catalogue: pa.Table,
    vectors_ND: Halves,
    selection: Selection,
    order: list[int],
    steps: ArraySteps | None = None,
) -> pa.Table:
    """Reject images with a low aesthetic score or with an embedding close to that of a preferred image.

    This sets the columns `status`, `reason`, `detail`, `duplicate_of`, and `similarity` (the cosine with the
    image in `duplicate_of`).

    Args:
        catalogue: the kept rows with the column `aesthetic`, sorted by source.
        vectors_ND: the embeddings of these rows.
        selection: the thresholds, with any `auto` replaced by a number.
        order: the row indices, most useful first. The first of several semantic duplicates is kept.
        steps: the job's workers. Without them, the search runs in this process.
    """
    reasons, details = judge(catalogue, SELECTION, selection)
    ids = catalogue["sample_id"].to_pylist()
    duplicate_of: list[int | None] = [None] * len(ids)
    similarities: list[float | None] = [None] * len(ids)
    if selection.min_similarity is not None:
        rows = [row for row in order if reasons[row] is None]
        found = find_semantic_duplicates(
            vectors_ND[rows], float(selection.min_similarity), steps or ArraySteps()
        )
        for row, match in zip(rows, found, strict=True):
            if match is not None:
                first, similarity = ids[rows[match[0]]], match[1]
                reasons[row] = "embedding_duplicate"
                details[row] = f"{similarity:.4f} like {format_id(first)}"
                duplicate_of[row], similarities[row] = first, similarity
    catalogue = set_column(reject(catalogue, reasons, details), "duplicate_of", duplicate_of, pa.uint64())
    return set_column(catalogue, "similarity", similarities, pa.float64())
