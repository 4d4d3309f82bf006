"""Extract the text and the images of an HTML page in reading order.

The text is plain, apart from Markdown's marks for headings, list items and table cells. Links keep their
text, and preformatted text keeps its whitespace.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Mapping

from lxml import etree

from nextscale.jobs.ingest.sources.pages.drafts import Draft, DraftBuilder, PageError, require_at_most
from nextscale.jobs.ingest.sources.pages.image_tags import Element, find_shown_side, list_versions
from nextscale.jobs.ingest.sources.pages.navigation import NavigationFinder
from nextscale.jobs.ingest.sources.tabular.values import canonical

MAX_CHARACTERS, MAX_TAGS, MAX_DEPTH, MAX_ATTRIBUTES = 8_000_000, 100_000, 256, 256
"""The limits of an HTML page without its embedded images."""

_UNSEEN = "title script style template svg iframe select textarea video audio annotation"
_PARAGRAPHS = (
    "address article aside blockquote center details div dl fieldset figcaption figure footer "
    "h1 h2 h3 h4 h5 h6 header hr main ol p pre section table ul"
)
_GAPS = {
    **dict.fromkeys(_PARAGRAPHS.split(), "\n\n"),
    **dict.fromkeys(("br", "caption", "dd", "dt", "li", "summary", "tr"), "\n"),
    **dict.fromkeys(("td", "th"), " | "),
}
_IMAGES = ("img", "amp-img")
_END = re.compile(r"</(body|html)\s*>|<wbr>", re.IGNORECASE)
"""The tags that libxml2 treats unlike a browser: it would drop the text after them, or nest it."""
_HIDDEN = re.compile(r"display\s*:\s*none", re.IGNORECASE)
_STANDS_FOR_TEXT = re.compile(r"\b(math|(la)?tex|equation|formula\w*|emoji|smiley)\b")
"""The pattern of the classes of images that are replaced by their `alt` text, as a sentence needs them."""
_OPT_OUT = re.compile(r"\b(noai|noimageai|noml)\b")


def parse_html(place: str, markup: str, embedded: Mapping[str, bytes], metadata: Mapping[str, str]) -> Draft:
    """Build the draft of a page. `embedded` comes from `extract_data_uris`.

    Raises:
        PageError: the page exceeds a limit, or opts out of training.
    """
    root = _parse_tree(markup)
    _respect_opt_out(root)
    stated = {"title": root.xpath("normalize-space(head/title)"), "lang": root.get("lang")}
    metadata = {name: str(value) for name, value in stated.items() if value} | dict(metadata)
    etree.strip_elements(root, *_UNSEEN.split(), with_tail=False)
    for fallback in list(root.iter("noscript")):
        _unwrap_fallback(fallback)
    extractor = _Extractor(root, embedded)
    extractor.visit(root)
    return extractor.page.build(place, canonical(metadata), extractor.navigation_characters)


def _parse_tree(markup: str) -> Element:
    require_at_most(len(markup), MAX_CHARACTERS, "characters of HTML")
    require_at_most(markup.count("<"), MAX_TAGS, "tags")
    data = f"{_END.sub('', markup)}<p>".encode()
    # Without `huge_tree`, libxml2 stops at its own limits and returns a part of the page.
    options = {"encoding": "utf-8", "huge_tree": True, "remove_comments": True, "remove_pis": True}
    # The first pass builds no tree, which would take quadratic time in the number of a tag's attributes.
    etree.fromstring(data, etree.HTMLParser(target=_LimitChecker(), **options))
    root = etree.fromstring(data, etree.HTMLParser(**options))
    return etree.Element("html") if root is None else root


class _LimitChecker:
    """A target for lxml's parser, which raises a `PageError` at the first tag beyond a limit."""

    _depth = 0

    def start(self, _tag: str, attributes: Mapping[str, str]) -> None:
        self._depth += 1
        require_at_most(self._depth, MAX_DEPTH, "levels of nesting", "page_too_deep")
        require_at_most(len(attributes), MAX_ATTRIBUTES, "attributes in a tag")

    def end(self, _tag: str) -> None:
        self._depth -= 1

    def close(self) -> None:
        pass


def _respect_opt_out(root: Element) -> None:
    for meta in root.iter("meta"):
        name, content = (meta.get(key, "").strip().lower() for key in ("name", "content"))
        if (name == "robots" and _OPT_OUT.search(content)) or (name, content) == ("tdm-reservation", "1"):
            raise PageError("noai", f"its meta tag {name} says {content!a:.100}")


def _unwrap_fallback(noscript: Element) -> None:
    """Reduce a `noscript` element to its images. After a placeholder, its image is a version of that one."""
    images, before = [dict(one.attrib) for one in noscript.iter("img")], noscript.getprevious()
    noscript.clear(keep_tail=True)
    addresses = [re.sub(r"[\x00-\x1f\ufffe\uffff]", "", one.get("src", "")) for one in images]
    if len(images) == 1 and before is not None and before.tag == "img" and not (before.tail or "").strip():
        before.set("data-lazy", addresses.pop())
    for address in addresses:
        etree.SubElement(noscript, "img", src=address)


class _Extractor:
    """A visitor that adds the content of a page's elements to `page`."""

    def __init__(self, root: Element, embedded: Mapping[str, bytes]) -> None:
        self.page, self.navigation_characters = DraftBuilder(), 0
        self._embedded, self._base = embedded, str(root.xpath("string(//base/@href)"))
        self._finder = NavigationFinder(root)
        self._items = Counter[Element]()
        self._mark = ""  # The mark of a heading or list item waits for the element's first text.

    def visit(self, element: Element, is_preformatted: bool = False) -> None:
        """Add an element and its descendants, but not the text that follows it."""
        gap = _GAPS.get(element.tag, "")
        self.page.separate(gap)
        if _is_hidden(element) or self._finder.is_navigation(element):
            self.navigation_characters += self._finder.amounts[element].characters
            for image in element.iter(*_IMAGES):
                self._add_image(image, "navigation")
            return
        if element.tag in _IMAGES:
            self._add_image(element, None)
            return
        is_preformatted |= element.tag == "pre"
        mark = self._choose_mark(element)
        self._mark = mark or self._mark
        self._add_text(element.text, is_preformatted)
        for child in element:
            self.visit(child, is_preformatted)
            self._add_text(child.tail, is_preformatted)
        self._mark = "" if mark else self._mark
        self.page.separate(gap)

    def _choose_mark(self, element: Element) -> str:
        if re.fullmatch("h[1-6]", element.tag):
            return f"{'#' * int(element.tag[1])} "
        if element.tag != "li":
            return ""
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

    def _add_image(self, image: Element, problem: str | None) -> None:
        if not problem and image.get("alt") and _STANDS_FOR_TEXT.search(image.get("class", "")):
            self._add_text(image.get("alt"), is_preformatted=False)
            problem = "replaced_by_text"
        versions = list_versions(image, self._base, self._embedded)
        self.page.add_image(versions or ("",), problem, find_shown_side(image))


def _is_hidden(element: Element) -> bool:
    """Return whether an element is invisible, or is a button. Some pages hide their body until it loads."""
    if element.tag in ("html", "body") or element.get("role") == "tabpanel":
        return False
    if element.tag == "button":  # A button around an image enlarges it.
        return element.find(".//img") is None
    return element.get("hidden") not in (None, "until-found") or bool(
        _HIDDEN.search(element.get("style", ""))
    )
