"""Define a page whose images are not loaded yet, and the limits beyond which a page is refused."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from nextscale.jobs.ingest.sources import ImageSlot, PageRecord
from nextscale.jobs.ingest.sources.mapped.cells import Media

MAX_FILE_BYTES = 32 << 20
"""The maximum size of a page's file, including the images that are embedded in it."""
MAX_TEXT_CHARACTERS = 500_000
"""The maximum length of a page's text, and of a Markdown file without its embedded images."""
MAX_IMAGES = 2000


class PageError(Exception):
    """The error for a page that cannot be used. `reason` and `detail` go into the catalogue."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason, self.detail = reason, detail


@dataclass(frozen=True)
class PageDraft:
    """A page's record without its images, and the places where these images may be found."""

    record: PageRecord
    choices: tuple[tuple[Media, ...], ...] = ()
    """For each of the record's slots, the bytes, paths or URLs of the image's versions, the best first."""

    @classmethod
    def refuse(cls, place: str, reason: str, detail: str | None) -> PageDraft:
        """Build the draft of a page that cannot be used."""
        return cls(PageRecord(place, reason=reason, detail=detail))


class DraftBuilder:
    """A collector of a page's texts and images in reading order, which puts whitespace only between texts."""

    _GAPS = ("", " ", " | ", "\n", "\n\n")
    """The separators of words, table cells, lines and paragraphs. Where several meet, the last one wins."""

    def __init__(self) -> None:
        self._texts: list[str] = []
        self._slots: list[ImageSlot] = []
        self._choices: list[tuple[Media, ...]] = []
        self._length, self._gap = 0, ""

    def separate(self, gap: str) -> None:
        """Request one of `_GAPS` before the next text."""
        self._gap = max(self._gap, gap, key=self._GAPS.index)

    def add_text(self, text: str) -> None:
        """Append a text, or raise a `PageError` if the page gets too long."""
        if text:
            self._texts.append((self._gap if self._texts else "") + _repair(text))
            self._length, self._gap = self._length + len(self._texts[-1]), ""
            require_at_most(self._length, MAX_TEXT_CHARACTERS, "characters of text")

    def add_image(
        self, choices: tuple[Media, ...], problem: str | None = None, shown_side: int | None = None
    ) -> None:
        """Append an image, or raise a `PageError` if there are too many. See `ImageSlot` for the fields."""
        choices = tuple(_repair(one) if isinstance(one, str) else one for one in choices)
        self._slots.append(ImageSlot(self._length, name_image(choices[0]), problem, shown_side))
        self._choices.append(() if problem else choices)
        require_at_most(len(self._slots), MAX_IMAGES, "images")

    @property
    def length(self) -> int:
        """The number of characters of text so far."""
        return self._length

    def tie_caption(self, numbers: Sequence[int], start: int, end: int) -> None:
        """Tie a range of the text to the images with these numbers. Call this for inner figures first.

        An image with a caption of its own keeps that caption. The first and the last image also take the
        text on their outer side, which is the caption of the whole figure.
        """
        for number in numbers if start < end else ():
            slot = self._slots[number]
            low, high = slot.figure or (start, end)
            low = min(low, start) if number == numbers[0] else low
            high = max(high, end) if number == numbers[-1] else high
            self._slots[number] = replace(slot, figure=(min(low, slot.offset), max(high, slot.offset)))

    def build(
        self,
        place: str,
        metadata: str | None = None,
        navigation_characters: int = 0,
        dropped: tuple[str, ...] = (),
    ) -> PageDraft:
        """Return the draft of the page at a location. See `PageRecord` for the fields."""
        record = PageRecord(
            place,
            "".join(self._texts),
            slots=tuple(self._slots),
            metadata=metadata,
            navigation_characters=navigation_characters,
            dropped_markup=dropped,
        )
        return PageDraft(record, tuple(self._choices))


def name_image(image: Media) -> str:
    """Return the name under which an image is reported: the start of its path or URL."""
    return image[:300] if isinstance(image, str) else "(embedded)"


def require_at_most(number: int, limit: int, noun: str, reason: str = "page_too_large") -> None:
    """Raise a `PageError` if a page has more of something than a limit allows."""
    if number > limit:
        raise PageError(reason, f"more than {limit:,} {noun}")


def _repair(text: str) -> str:
    """Replace the lone surrogates that JSON strings may hold."""
    return text.encode("utf-8", "replace").decode()
