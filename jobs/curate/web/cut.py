"""Cut a long page into consecutive pieces, each within the limits of a document.

Every byte of the text and every image is in exactly one piece. An image stays with its caption, and with the
text that leads up to it. Text that is too far from any image forms pieces without images.
All positions are offsets into UTF-8.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import zip_longest
from typing import NamedTuple

from nextscale.jobs.curate.web.settings import PageLimits

_BREAKS = tuple(
    re.compile(pattern.encode())
    for pattern in (r"\n\n(?=#)", r"\n\n", r"\n", "[.!?] |\u3002|\uff01|\uff1f", " ")
)
"""The places to cut, the best first: before a heading, a paragraph, a line, a sentence or a word."""
_CAPTION = re.compile(rb"\s*Fig(ure|\.) [^\n]*")
_HEADING = re.compile(rb"\n\n(?:#[^\n]{0,200}\n\n){1,6}\Z")


@dataclass(frozen=True)
class Piece:
    """A range of a page's text, with the numbers of the images in it."""

    start: int
    end: int
    images: range


class _Place(NamedTuple):
    """An image's offset, and the range of its figure. Without a figure, the range is empty."""

    start: int
    offset: int
    end: int

    @property
    def is_figure(self) -> bool:
        return self.start < self.end


def cut_page(
    text: bytes, offsets: Sequence[int], limits: PageLimits, figures: Sequence[Sequence[int] | None] = ()
) -> Iterator[Piece]:
    """Yield the pieces of a page, given its text and the ascending offsets of its images.

    `figures` has the start and end of each image's figure, or None for an image without a caption. A figure
    is cut only if it has more than half a document of text, or more images than a document.
    """
    start, first, size = 0, 0, limits.max_text_bytes
    places = [
        _Place(figure[0], at, figure[1])
        if figure and figure[1] - figure[0] <= size // 2
        else _Place(at, at, at)
        for at, figure in zip_longest(offsets, figures)
    ]
    while start < len(text) or first < len(places):
        last = _find_last(places, first, start + size, limits.max_images)
        following = places[last] if last < len(places) else None
        if following is None and len(text) - start <= size:
            end = len(text)
        elif last > first:
            end = _end_after_image(text, places[last - 1], start + size, following, size)
        else:
            # This piece has no image, so it leaves the next image at least half a document of text.
            high = start + size if following is None else min(start + size, following.end - size // 2)
            end = _find_break(text, max(start + 1, high - size // 2), high, _BREAKS, _align(text, high))
        yield Piece(start, end, range(first, last))
        start, first = end, last


def _find_last(places: Sequence[_Place], first: int, limit: int, max_images: int) -> int:
    """Return the number of the first image that does not fit in a piece whose text must end by `limit`."""
    last = first
    while last < min(len(places), first + max_images) and places[last].end <= limit:
        last += 1
    # The images of one figure move to the next piece together, unless they start this piece.
    whole = last
    while first < whole < len(places) and places[whole].start < places[whole - 1].end:
        whole -= 1
    return whole if whole > first else last


def _end_after_image(text: bytes, image: _Place, limit: int, following: _Place | None, size: int) -> int:
    """Choose the end of a piece, between its last image and `limit`. `following` is the next image."""
    stop = len(text) if following is None else max(image.offset, following.start)
    low, high = min(image.end, len(text) if following is None else following.offset), min(limit, stop)
    # A text without structure, such as a table's cell, can mark a caption only by its first word.
    caption = None if image.is_figure else _CAPTION.match(text, low, stop)
    low = caption.end() if caption and caption.end() <= limit else low
    # The separator before a figure's text counts as part of the figure, but it is the place to cut.
    if following is not None and following.start < following.offset and text.startswith(b"\n\n", stop):
        high = min(limit, stop + 2, following.offset)
    # A single paragraph between two images introduces the second one.
    end = _find_break(text, low, high, _BREAKS[:4], low)
    # The text up to a heading is not enough if the next image is too far away to take the rest.
    is_taken = following is not None and following.end - end <= size
    return end if is_taken else _find_break(text, end, high, _BREAKS[1:4], end)


def _find_break(text: bytes, low: int, high: int, breaks: Sequence[re.Pattern[bytes]], default: int) -> int:
    """Return the last of the best breaks between two offsets. A heading stays with the text below it."""
    for pattern in breaks:
        if ends := [found.end() for found in pattern.finditer(text, low, high)]:
            heading = _HEADING.search(text, max(0, low - 2), ends[-1])
            return heading.start() + 2 if heading else ends[-1]
    return default


def _align(text: bytes, offset: int) -> int:
    """Move an offset back to the start of a character."""
    while text[offset] & 0xC0 == 0x80:
        offset -= 1
    return offset
