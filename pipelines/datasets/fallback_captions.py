"""Count the exported images whose caption is only `captions.fallback`, and so describes no single image."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.curate.captions import apply_template, fallback_caption
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.pictures.settings import Captions

_FOLDER_NAME, _PLACEHOLDER = "a folder's name", "a placeholder"


class FallbackCaptions:
    """A counter of fallback captions. It compares texts, so a corrected caption is not counted."""

    def __init__(self, settings: Captions) -> None:
        self._settings, self._counts = settings, Counter[str]()
        self._by_source: dict[str, str | None] = {}
        self._without_folder = self._build_caption("")

    def open_drop(self, folder: str) -> None:
        """Prepare to count the images of one drop, given its output folder of `t2i/captioned`."""
        # A template without `{caption}` replaces every caption with a text that the user has chosen.
        if self._settings.fallback and "{caption}" in (self._settings.template or "{caption}"):
            classes = read_classes(folder)
            captions = {one: self._build_caption(one) for one in set(classes.values())}
            self._by_source = {source: captions[one] for source, one in classes.items()}

    def count(self, document: Document) -> None:
        """Count a captioned image of the open drop if its caption is the fallback."""
        fallback = self._by_source.get(document.metadata.get("source", ""))
        if any(isinstance(one, TextSegment) and one.text == fallback for one in document.segments):
            self._counts[_PLACEHOLDER if fallback == self._without_folder else _FOLDER_NAME] += 1

    def describe(self) -> Iterator[str]:
        """Yield a clause for each kind of fallback, such as "88 captions are only a folder's name"."""
        for kind, number in self._counts.most_common():
            yield f"{number:,} {'caption is' if number == 1 else 'captions are'} only {kind}"

    def _build_caption(self, class_: str) -> str | None:
        return apply_template(fallback_caption(class_, self._settings), self._settings)[0]
