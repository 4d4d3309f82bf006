"""Decide which images to drop from their pages, as a pure function of the stored measures.

An image is dropped if it cannot be loaded, breaks a rule, recurs across pages like a logo or a banner, or has
occurred earlier in its own page. Copies in other sizes and formats count as the same image across pages.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Hashable, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.curate.pictures import looks
from nextscale.jobs.curate.pictures.duplicates import near_duplicates
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.web.rules import IMAGE_RULES
from nextscale.jobs.curate.web.settings import PageImageFilters

Row = dict[str, Any]

_MAX_DISTANCE, _MAX_COLOUR_DIFFERENCE = 7, 12.0
"""The limits within which images are copies. Scaling changes more bits of a logo's hash than of a photo's."""
_MIN_PAGES = 3
"""The number of pages from which an image can be a logo. Two pages often share an illustration."""
_EDGE_BYTES = 60
"""The length of the text, such as a title, that may lie between a logo and the start or end of its page."""


def judge_images(pages: pa.Table, text_groups: Sequence[int], filters: PageImageFilters) -> list[list[Row]]:
    """Return the images of each page, with a `reason` and a `detail` for each image that is dropped.

    An image that passes the rules gets a `look`, which is a number that it shares with its copies.

    Args:
        text_groups: a number for each page, which pages with nearly the same text share.
    """
    lists = pages["image_measures"].combine_chunks()
    images = _apply_rules(pa.Table.from_struct_array(pc.list_flatten(lists)), filters)
    by_page: list[list[Row]] = [[] for _ in range(len(pages))]
    for page, image in zip(pc.list_parent_indices(lists).to_pylist(), images, strict=True):
        by_page[page].append(image)
    passing = [list_kept(own) for own in by_page]
    recurring = _find_recurring(passing, text_groups, pages["text_bytes"].to_pylist(), filters.max_pages)
    for own in passing:
        seen = set[str]()
        for image in own:
            if image["look"] in recurring:
                image.update(reason="recurring", detail=f"on {recurring[image['look']]:,} pages")
            elif image["sha256"] in seen:
                image.update(reason="repeated", detail="the page has shown it before")
            seen.add(image["sha256"])
    return by_page


def list_kept(images: Sequence[Row]) -> list[Row]:
    """Return the images that are not dropped."""
    return [image for image in images if not image["reason"]]


def _apply_rules(table: pa.Table, filters: PageImageFilters) -> list[Row]:
    images: list[Row] = table.drop_columns(list(looks.COLUMNS)).to_pylist()
    verdicts = judge(table.filter(table["reason"].is_null()), IMAGE_RULES, filters)
    for image, reason, detail in zip(list_kept(images), *verdicts, strict=True):
        image.update(reason=reason, detail=detail)
    files = {image["sha256"]: number for number, image in enumerate(images) if not image["reason"]}
    signatures = looks.Looks.of(table.take(pa.array(files.values(), pa.int64())))
    firsts = near_duplicates(signatures, _MAX_DISTANCE, _MAX_COLOUR_DIFFERENCE)
    look_of = dict(zip(files, number_groups(firsts), strict=True))
    return [image | {"look": look_of.get(image["sha256"])} for image in images]


def number_groups(firsts: Sequence[int | None]) -> list[int]:
    """Convert the result of a search for duplicates to the index of the first item of each item's group."""
    return [number if first is None else first for number, first in enumerate(firsts)]


def _find_recurring(
    pages: Sequence[Sequence[Row]], text_groups: Sequence[int], lengths: Sequence[int], max_pages: int | None
) -> dict[int, int]:
    """Return the number of pages that show each logo or banner, keyed by its `look`."""
    shown, at_edge = defaultdict[int, set[Hashable]](set), defaultdict[int, set[Hashable]](set)
    # The copies of a page count once, or else all of its illustrations would recur.
    keys = [
        (group, frozenset(one["look"] for one in own)) for group, own in zip(text_groups, pages, strict=True)
    ]
    for key, own, length in zip(keys, pages, lengths, strict=True):
        for image in own:
            shown[image["look"]].add(key)
            if min(image["offset"], length - image["offset"]) <= _EDGE_BYTES:
                at_edge[image["look"]].add(key)
    total = len(set(keys))

    def is_recurring(look: int, count: int) -> bool:
        is_placed_like_logo = 2 * len(at_edge[look]) > count or 2 * count >= total
        return max_pages is not None and (count > max_pages or (count >= _MIN_PAGES and is_placed_like_logo))

    return {look: len(some) for look, some in shown.items() if is_recurring(look, len(some))}
