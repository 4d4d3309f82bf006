"""Decide which pages to keep, as a pure function of the stored measures and the recipe's thresholds.

A rejected page gets the first reason that applies: `no_image`, a rule for its text, a score, and then
`exact_duplicate` or `near_duplicate`. A page is a duplicate if both its text and its images are known.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

import pyarrow as pa

from nextscale.jobs.curate.catalogue import reject, set_column
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.text.minhash import find_near_duplicates
from nextscale.jobs.curate.web.images import Row, judge_images, list_kept, number_groups
from nextscale.jobs.curate.web.rules import RULES
from nextscale.jobs.curate.web.settings import PageFilterSettings

NO_IMAGE = "no_image"


def decide(pages: pa.Table, settings: PageFilterSettings) -> tuple[pa.Table, list[list[Row]]]:
    """Set the pages' `status`, `reason`, `detail` and `duplicate_of`. Also return their judged images."""
    # At a similarity of 1, the search would not even group equal texts.
    similarity = min(settings.duplicates.min_similarity, 0.999)
    groups = number_groups(find_near_duplicates(pages["signature"].to_pylist(), similarity))
    images = judge_images(pages, groups, settings.images)
    reasons, details = judge(pages, RULES, settings.filters, settings.scores)
    for row, own in enumerate(images):
        if not list_kept(own):
            reasons[row], details[row] = NO_IMAGE, describe_dropped(own) or "the page has no images"
    ids, sources = pages["sample_id"].to_pylist(), pages["source"].to_pylist()
    duplicate_of: list[int | None] = [None] * len(pages)
    shown = {
        row: {one["look"] for one in list_kept(own)} for row, own in enumerate(images) if not reasons[row]
    }
    for row, first in _find_duplicates(shown, groups, ids):
        reasons[row] = "exact_duplicate" if ids[row] == ids[first] else "near_duplicate"
        details[row], duplicate_of[row] = f"of {sources[first]}", ids[first]
    return set_column(reject(pages, reasons, details), "duplicate_of", duplicate_of, pa.uint64()), images


def describe_dropped(images: Sequence[Row]) -> str | None:
    """Return a phrase such as `dropped images: 2 icon, 1 no_file`, or None if no image is dropped."""
    counts = Counter(image["reason"] for image in images if image["reason"]).most_common()
    return f"dropped images: {', '.join(f'{n:,} {reason}' for reason, n in counts)}" if counts else None


def _find_duplicates(
    shown: dict[int, set[int]], text_groups: Sequence[int], ids: Sequence[int]
) -> Iterator[tuple[int, int]]:
    """Yield each duplicate's row with the row of the kept page, which is the copy with the most images.

    Pages that share a text but mostly differ in their images, such as those of a catalogue, are all kept.
    """
    owners, by_id = defaultdict[int, dict[int, int]](dict), dict[int, int]()
    for row in sorted(shown, key=lambda row: -len(shown[row])):
        known = owners[text_groups[row]]
        shared = sorted(known[look] for look in shown[row] if look in known)
        if ids[row] in by_id:
            yield row, by_id[ids[row]]
        elif 2 * len(shared) >= len(shown[row]):
            yield row, shared[0]
        else:
            known |= dict.fromkeys(shown[row], row)
            by_id[ids[row]] = row
