"""Decide which images to keep, as a pure function of the stored measures and the recipe's thresholds.

A rejected image gets one reason, the first that applies. Duplicates are searched for only among the images
that pass the filters, so a failing image never displaces a passing copy. The most useful copy is kept.
"""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np
import pyarrow as pa

from nextscale.jobs.common.runtime.array_steps import ArraySteps
from nextscale.jobs.curate.captions import judge_caption
from nextscale.jobs.curate.catalogue import exact_duplicates, reject, set_column
from nextscale.jobs.curate.pictures.altered_copies import DESCRIPTOR, Gallery, select_searchable
from nextscale.jobs.curate.pictures.altered_search import find_originals
from nextscale.jobs.curate.pictures.duplicates import near_duplicates, select_paired
from nextscale.jobs.curate.pictures.looks import Looks
from nextscale.jobs.curate.pictures.rules import RULES
from nextscale.jobs.curate.pictures.settings import Captions, Duplicates, Filters
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.settings import Bounds


def decide(
    scores: pa.Table,
    filters: Filters,
    duplicates: Duplicates,
    captions: Captions | None,
    bounds: Mapping[str, Bounds] = {},
) -> pa.Table:
    """Filter and deduplicate images, and set the columns `status`, `reason`, `detail` and `duplicate_of`.

    Args:
        scores: the measures of the decodable images, sorted by source.
        filters: the thresholds of the quality filters.
        duplicates: the thresholds within which two images count as duplicates.
        captions: the requirements for a usable caption, or None if the source's captions are not used.
        bounds: the limits of plug-in scores, which are columns of the table.
    """
    reasons, details = judge(scores, RULES, filters, bounds)
    order, checksums = by_worth(scores, captions), scores["sha256"].to_pylist()

    def same_file(rows: list[int]) -> list[int | None]:
        return exact_duplicates([checksums[row] for row in rows])

    def same_look(rows: list[int]) -> list[int | None]:
        # Few images have a similar hash, so the signatures of the others are not copied.
        rows_N, found = np.array(rows, np.int64), list[int | None]([None] * len(rows))
        paired_M = select_paired(scores["perceptual_hash"].take(rows_N).to_numpy(), duplicates.max_distance)
        looks = Looks.of(scores.take(rows_N[paired_M]))
        firsts = near_duplicates(looks, duplicates.max_distance, duplicates.max_colour_difference)
        for number, first in zip(paired_M.tolist(), firsts, strict=True):
            found[number] = None if first is None else int(paired_M[first])
        return found

    first_of = _find_shared_captions(scores, reasons)
    for row in first_of:
        reasons[row], details[row] = "duplicate_key", scores["detail"][row].as_py()
    for reason, find in (("exact_duplicate", same_file), ("near_duplicate", same_look)):
        rows = [row for row in order if reasons[row] is None]
        for row, first in zip(rows, find(rows), strict=True):
            if first is not None:
                reasons[row], first_of[row] = reason, rows[first]
    ids = scores["sample_id"].to_pylist()
    # The original of an exact duplicate may itself be a near duplicate, so follow the chain to the image that
    # is kept.
    kept = first_of
    while any(first in first_of for first in kept.values()):
        kept = {row: first_of.get(first, first) for row, first in kept.items()}
    duplicate_of = [ids[kept[row]] if row in kept else None for row in range(len(ids))]
    return set_column(reject(scores, reasons, details), "duplicate_of", duplicate_of, pa.uint64())


def reject_altered_copies(decided: pa.Table, captions: Captions | None, steps: ArraySteps) -> pa.Table:
    """Reject the kept images that are mirrored, cropped or framed copies of another kept image.

    Args:
        decided: the result of `decide`, with the columns `thumbnail` and `descriptor`.
        captions: the requirements for a usable caption, as in `decide`.
        steps: the job's workers and cache.
    """
    reasons, details, ids = (decided[name].to_pylist() for name in ("reason", "detail", "sample_id"))
    searchable, usable = set(select_searchable(decided)), with_usable_caption(decided, captions)
    rows = [row for row in by_worth(decided, captions) if reasons[row] is None and row in searchable]
    # A frame adds pixels, so `by_worth` alone would prefer the framed copy.
    margins = decided["frame"].to_numpy() + decided["border"].to_numpy()
    rows.sort(key=lambda row: (not usable[row], margins[row] > 0))
    columns = [name for name in ("thumbnail", DESCRIPTOR) if name in decided.column_names]
    gallery = Gallery.read(decided.select(columns).take(pa.array(rows, pa.int64())))
    duplicate_of, replacements = decided["duplicate_of"].to_pylist(), {}
    for row, original in zip(rows, find_originals(gallery, steps), strict=True):
        if original is not None:
            reasons[row] = "altered_duplicate"
            duplicate_of[row] = replacements[ids[row]] = ids[rows[original]]
    # The exact and near duplicates of a rejected copy must point to the image that is kept in the end.
    duplicate_of = [replacements.get(id_, id_) for id_ in duplicate_of]
    return set_column(reject(decided, reasons, details), "duplicate_of", duplicate_of, pa.uint64())


def _find_shared_captions(scores: pa.Table, reasons: list[str | None]) -> dict[int, int]:
    """Map the row of each image that shares its caption file with an earlier image to that image's row.

    For example, `a.png` and `a.jpg` share a caption file. The later image may be a copy, a mask or an
    unrelated image. The source marks such images by giving them the same `detail`. Only images that pass the
    filters count.
    """
    marks = scores["detail"].to_pylist()
    rows = [row for row, mark in enumerate(marks) if mark is not None and reasons[row] is None]
    firsts = exact_duplicates([marks[row] for row in rows])
    return {row: rows[first] for row, first in zip(rows, firsts, strict=True) if first is not None}


def by_worth(pictures: pa.Table, captions: Captions | None) -> list[int]:
    """Return the row indices of images in order of preference, which decides which duplicate is kept.

    A usable caption counts most, then the number of pixels, then the number of bytes, because larger files
    were compressed less. Ties keep the table's order.
    """
    widths, heights, sizes = (np.asarray(pictures[name], np.int64) for name in ("width", "height", "bytes"))
    is_usable = np.array(with_usable_caption(pictures, captions), np.bool_)
    order: list[int] = np.lexsort((-sizes, -widths * heights, ~is_usable)).tolist()
    return order


def with_usable_caption(pictures: pa.Table, captions: Captions | None) -> list[bool]:
    """Return whether each image has a usable caption. All values are True if `captions` is None."""
    rows = zip(pictures["caption"].to_pylist(), pictures["caption_problem"].to_pylist(), strict=True)
    return [captions is None or judge_caption(*row, captions)[0] is not None for row in rows]
