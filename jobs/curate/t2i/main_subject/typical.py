"""t2i/typical: choose each photo's crop, and keep the most typical photos of each class.

This reads only the stored measures of `t2i/located`. Photos beyond their class's quota are rejected as
`atypical`. The stage t2i/shortlisted does the same with the coarse measures of t2i/surveyed and larger
quotas.

Shapes: N photos of a class, M its close-ups, R some of its photos, K neighbours, D width of an embedding.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.array_steps import ArraySteps, open_array_steps
from nextscale.jobs.curate.catalogue import (
    kept_rows,
    mark_changed,
    merge,
    read_catalogue,
    read_parts,
    reject,
    set_column,
)
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.pictures.embeddings import stack_embeddings
from nextscale.jobs.curate.pictures.neighbour_index import Ints, Metric, NeighbourIndex, Vectors, quantise
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.t2i.main_subject.columns import (
    CROP,
    EMBEDDING,
    MEASURES,
    PROMINENCE,
    SCHEMA,
    SUFFIX,
    TYPICALITY,
)
from nextscale.jobs.curate.t2i.settings import TypicalSettings

ATYPICAL = "atypical"

MIN_PROMINENCE = 0.25
"""The minimum prominence, a score of how clearly one subject stands out, at which a photo is cropped."""

PROMINENCE_WEIGHT = 0.5
"""The weight of a clear subject (prominence) when the photos of a class are ranked for keeping.

A photo's score is its similarity to others of its class (typicality) plus this multiple of its prominence.
"""

_NEIGHBOURS = 30
"""The maximum number of nearest neighbours whose mean similarity says how typical a photo is of its class."""

_ROWS_AT_ONCE = 1024
"""The number of photos whose similarities are in memory at once."""

MAX_EXACT = 1 << 14
"""The size of a class up to which all pairs are compared. Beyond it, an index finds the neighbours."""


def run(spec: JobSpec[TypicalSettings], report: Reporter) -> Manifest:
    """Choose each photo's crop, and keep the photos that are most typical of their folder, up to a quota.

    The crops and the typicality scores are added to the catalogue, which is published with contact sheets.
    """
    earlier = ("t2i/shortlisted", "t2i/selected", "t2i/filtered")
    folder = only_input(spec, next(key for key in earlier if key in spec.inputs))
    located = only_input(spec, "t2i/located" if "t2i/located" in spec.inputs else "t2i/surveyed")
    catalogue = kept_rows(read_catalogue(folder))
    files = [file for file in read_manifest(located).files if file.path.endswith(SUFFIX)]
    measured = read_parts(located, files, SCHEMA)
    missing = catalogue["source"].filter(pc.invert(pc.is_in(catalogue["source"], measured["source"])))
    marked = mark_changed(catalogue, set(missing.to_pylist()))
    catalogue, changed = kept_rows(marked), marked.filter(pc.not_equal(marked["status"], "kept"))
    rows_N = pc.index_in(catalogue["source"], measured["source"]).to_numpy()
    catalogue = _add_crops(catalogue, measured.select(list(MEASURES)).take(rows_N), spec.settings)
    classes, embeddings_ND = read_classes(folder), stack_embeddings(measured[EMBEDDING])[rows_N]
    del measured
    with open_array_steps(spec, report) as steps:
        catalogue = _apply_quotas(catalogue, embeddings_ND, classes, spec.settings.max_images, steps)
    _report_empty_classes(report, catalogue, classes)
    cropped = kept_rows(catalogue).filter(pc.field(CROP[-1]).is_valid())
    catalogue = merge([catalogue, changed]) if len(changed) else catalogue
    return publish_decided(spec, report, catalogue, folder, {"cropped": len(cropped)}, "images")


def split_quota(sizes: Mapping[str, int], total: int) -> dict[str, int]:
    """Split a total number of photos evenly among classes of the given sizes, and return each class's quota.

    A class with too few photos keeps them all, and the other classes share the rest.
    """
    quotas = {}
    for number, (name, size) in enumerate(sorted(sizes.items(), key=lambda pair: (pair[1], pair[0]))):
        quotas[name] = min(size, total // (len(sizes) - number))
        total -= quotas[name]
    return quotas


def measure_typicality(
    embeddings_ND: Vectors, prominences_N: npt.NDArray[np.float64], steps: ArraySteps | None = None
) -> npt.NDArray[np.float64]:
    """Return the mean cosine similarity [N] of each photo of a class to its nearest neighbours.

    Neighbours are taken from the half of the photos with the clearest subjects, so close-ups count as more
    typical than scenes. Unlike the distance to one centre, this keeps every common variety of a class, such
    as dandelions in flower and in seed. In a class of fewer than four photos, all have a typicality of 1.

    Args:
        embeddings_ND: the photos' embeddings, of unit length.
        steps: the job's workers. Without them, a large class is searched in this process.
    """
    if len(embeddings_ND) < 4:
        return np.ones(len(embeddings_ND))
    close_ups_M = np.flatnonzero(prominences_N >= np.median(prominences_N))
    count = min(_NEIGHBOURS, max(1, len(close_ups_M) // 5))
    if len(embeddings_ND) > MAX_EXACT:
        return _average_neighbours(quantise(embeddings_ND), close_ups_M, count, steps or ArraySteps())
    embeddings_ND = embeddings_ND.astype(np.float64)
    close_ups_MD, means = embeddings_ND[close_ups_M], []
    for rows_R in np.array_split(np.arange(len(embeddings_ND)), -(-len(embeddings_ND) // _ROWS_AT_ONCE)):
        similarities_RM = np.where(rows_R[:, None] == close_ups_M, -1, embeddings_ND[rows_R] @ close_ups_MD.T)
        means.append(np.partition(similarities_RM, -count, axis=1)[:, -count:].mean(axis=1))
    return np.concatenate(means).round(4)


def _average_neighbours(
    integers_ND: Vectors, close_ups_M: Ints, count: int, steps: ArraySteps
) -> npt.NDArray[np.float64]:
    """Return each photo's mean cosine [N] with the `count` nearest other close-ups that an index finds."""
    index, means_N = NeighbourIndex(integers_ND[close_ups_M], Metric(), steps), np.empty(len(integers_ND))
    parts = [(close_ups_M, index.find_own(count + 1))]
    if len(others_R := np.delete(np.arange(len(integers_ND)), close_ups_M)):
        parts.append((others_R, index.find(integers_ND[others_R], count + 1)))
    for rows_R, found in parts:
        is_other_RK = (found.rows_MK >= 0) & (close_ups_M[found.rows_MK] != rows_R[:, None])
        is_used_RK = is_other_RK & (is_other_RK.cumsum(axis=1, dtype=np.int8) <= count)
        sums_R = found.cosines_MK.sum(axis=1, dtype=np.float64, where=is_used_RK)
        means_N[rows_R] = sums_R / is_used_RK.sum(axis=1).clip(min=1)
    return means_N.round(4)


def _add_crops(catalogue: pa.Table, measures: pa.Table, settings: TypicalSettings) -> pa.Table:
    is_cropped_N = (measures[PROMINENCE].to_numpy() >= MIN_PROMINENCE) & settings.crop
    if not settings.crop_captioned:
        is_cropped_N &= np.array(
            [not (text or "").strip() for text in catalogue["caption"].to_pylist()], bool
        )
    for name in CROP:
        values_N = np.ma.masked_where(~is_cropped_N, measures[name].to_numpy())
        catalogue = set_column(catalogue, name, values_N, pa.int32())
    return set_column(catalogue, PROMINENCE, measures[PROMINENCE].to_numpy(), pa.float64())


def _apply_quotas(
    catalogue: pa.Table,
    embeddings_ND: Vectors,
    classes: Mapping[str, str],
    max_images: int | None,
    steps: ArraySteps,
) -> pa.Table:
    members, total = defaultdict(list), len(catalogue)
    for number, source in enumerate(catalogue["source"].to_pylist()):
        members[classes[source]].append(number)
    quotas = split_quota({name: len(numbers) for name, numbers in members.items()}, max_images or total)
    prominences_N, typicality_N = catalogue[PROMINENCE].to_numpy(), np.zeros(total)
    details = list[str | None]([None] * total)
    for name, numbers in members.items():
        rows_R = np.array(numbers)
        typicality_N[rows_R] = measure_typicality(embeddings_ND[rows_R], prominences_N[rows_R], steps)
        scores_R = typicality_N[rows_R] + PROMINENCE_WEIGHT * prominences_N[rows_R]
        ranked_R = rows_R[np.argsort(-scores_R, kind="stable")]
        for rank, number in enumerate(ranked_R[quotas[name] :].tolist(), quotas[name] + 1):
            details[number] = f"rank {rank} of {len(numbers)}, the quota is {quotas[name]}"
    catalogue = set_column(catalogue, TYPICALITY, typicality_N, pa.float64())
    return reject(catalogue, [detail and ATYPICAL for detail in details], details)


def _report_empty_classes(report: Reporter, catalogue: pa.Table, by_name: Mapping[str, str]) -> None:
    """Log a warning if there are more classes than photos to keep, so that some classes keep no photo."""
    classes = {by_name[name] for name in catalogue["source"].to_pylist()}
    if empty := classes - {by_name[name] for name in kept_rows(catalogue)["source"].to_pylist()}:
        report.log(
            f"No photo is kept from {len(empty):,} of {len(classes):,} folders. "
            f"Raise curation.t2i.main_subject.max_images to at least {len(classes)}, or merge folders."
        )
