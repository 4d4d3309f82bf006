"""Extract the text and the images of an HTML page in reading order.

The text is plain, apart from Markdown's marks for headings, list items and table cells, and the marks of
`notation.py`. Links keep their text, and preformatted text keeps its whitespace.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping

from nextscale.jobs.ingest.sources import canonical
from nextscale.jobs.ingest.sources.pages import notation
from nextscale.jobs.ingest.sources.pages.drafts import (
    MAX_IMAGES,
    MAX_TEXT_CHARACTERS,
    DraftBuilder,
    PageDraft,
    PageError,
    require_at_most,
)
from nextscale.jobs.ingest.sources.pages.figures import find_captions
from nextscale.jobs.ingest.sources.pages.html_tables import align_tables
from nextscale.jobs.ingest.sources.pages.html_tree import (
    CELLS,
    IMAGES,
    LINES,
    PARAGRAPHS,
    count_characters,
    parse_tree,
    remove_hidden,
    remove_unseen,
)
from nextscale.jobs.ingest.sources.pages.image_tags import Element, find_shown_side, list_versions
from nextscale.jobs.ingest.sources.pages.site_markup import Converted

_GAPS = dict.fromkeys(PARAGRAPHS, "\n\n") | dict.fromkeys(LINES, "\n") | dict.fromkeys(CELLS, " | ")
_OPT_OUT = re.compile(r"\b(noai|noimageai|noml)\b")


def parse_html(place: str, page: Converted, embedded: Mapping[str, bytes]) -> PageDraft:
    """Build the draft of a page. `embedded` comes from `extract_data_uris`.

    Raises:
        PageError: the page exceeds a limit, or opts out of training.
    """
    root = parse_tree(page.markup)
    _respect_opt_out(root)
    stated = {"title": root.xpath("normalize-space(head/title)"), "lang": root.get("lang")}
    metadata = {name: str(value) for name, value in stated.items() if value} | dict(page.fields)
    dropped = [*page.dropped, *notation.rewrite_formulas(root)]
    remove_unseen(root)
    problems = dict.fromkeys(notation.replace_text_images(root), "replaced_by_text")
    characters, outside = remove_hidden(root)
    # The limits are checked here too, so that a page beyond one is refused before the slow steps.
    require_at_most(count_characters(root.text_content()), MAX_TEXT_CHARACTERS, "characters of text")
    require_at_most(sum(1 for _ in root.iter(*IMAGES)), MAX_IMAGES, "images")
    captions = find_captions(root)  # The next step replaces the tags of small print.
    notation.mark_styles(root)
    if not page.is_only_content:
        # A folder of Markdown should not load trafilatura.
        from nextscale.jobs.ingest.sources.pages.main_content import remove_boilerplate

        more, images = remove_boilerplate(root)
        characters, outside = characters + more, outside | images
    writer = _Writer(root, embedded, problems | dict.fromkeys(outside, "navigation"))
    writer.visit(root)
    writer.tie_captions(captions)
    return writer.page.build(place, canonical(metadata), characters, tuple(dropped))


def _respect_opt_out(root: Element) -> None:
    for meta in root.iter("meta"):
        name, content = (meta.get(key, "").strip().lower() for key in ("name", "content"))
        if (name == "robots" and _OPT_OUT.search(content)) or (name, content) == ("tdm-reservation", "1"):
            raise PageError("noai", f"its meta tag {name} says {content!a:.100}")


class _Writer:
    """A visitor that adds the content of a page's elements to `page`."""

    def __init__(self, root: Element, embedded: Mapping[str, bytes], problems: Mapping[Element, str]) -> None:
        self.page, self._problems = DraftBuilder(), problems
        self._embedded, self._base = embedded, str(root.xpath("string(//base/@href)"))
        self._blank_columns = align_tables(root)
        self._items = Counter[Element]()
        self._ranges: dict[Element, tuple[int, int]] = {}  # An element comes after its descendants.
        self._numbers: dict[Element, int] = {}
        self._mark = ""  # The mark of a heading, list item or cell waits for the element's first text.

    def visit(self, element: Element, is_preformatted: bool = False) -> None:
        """Add an element and its descendants, but not the text that follows it."""
        gap = _GAPS.get(element.tag, "")
        self.page.separate(gap)
        # Most elements of a page are boilerplate, of which only the images are left to report.
        if element.tag in IMAGES or (gap == "\n\n" and not element.text_content().strip()):
            for image in element.iter(*IMAGES):
                versions = list_versions(image, self._base, self._embedded)
                self._numbers[image] = len(self._numbers)
                self.page.add_image(versions or ("",), self._problems.get(image), find_shown_side(image))
            return
        is_preformatted |= element.tag == "pre"
        mark = self._choose_mark(element) if gap else ""
        self._mark, start = mark or self._mark, self.page.length
        self._add_text(element.text, is_preformatted)
        for child in element:
            self.visit(child, is_preformatted)
            self._add_text(child.tail, is_preformatted)
        self._mark = "" if mark else self._mark
        self._ranges[element] = start, self.page.length
        self.page.separate(gap)

    def tie_captions(self, captions: Mapping[Element, list[Element]]) -> None:
        """Tie the text of each visited element in a result of `find_captions` to that element's images."""
        for element, (start, end) in self._ranges.items():
            numbers = [self._numbers[one] for one in captions.get(element, ()) if one in self._numbers]
            self.page.tie_caption(numbers, start, end)

    def _choose_mark(self, element: Element) -> str:
        if re.fullmatch("h[1-6]", element.tag):
            return f"{'#' * int(element.tag[1])} "
        if element.tag != "li":
            return "| " * self._blank_columns.get(element, 0)
        if (parent := element.getparent()).tag != "ol":
            return "- "
        self._items[parent] += 1
        start = parent.get("start", "")[:9]
        return f"{self._items[parent] + (int(start) - 1 if start.isdecimal() else 0)}. "

    def _add_text(self, text: str | None, is_preformatted: bool) -> None:
        if not text:
            return
        if is_preformatted:
            inner = text.strip("\n")
            before, after = (
                "\n" * min(2, len(text) - len(one)) for one in (text.lstrip("\n"), text.rstrip("\n"))
            )
        else:
            inner, before, after = " ".join(text.split()), " " * text[0].isspace(), " " * text[-1].isspace()
        self.page.separate(before)
        if inner:
            self.page.add_text(self._mark + inner)
            self._mark = ""
        self.page.separate(after)
