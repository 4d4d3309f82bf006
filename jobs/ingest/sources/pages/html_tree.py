"""Parse untrusted HTML into a tree within stated limits, and remove the elements that a reader never sees."""

from __future__ import annotations

import re
from collections.abc import Mapping

from lxml import etree, html

from nextscale.jobs.ingest.sources.pages.drafts import require_at_most
from nextscale.jobs.ingest.sources.pages.image_tags import Element

MAX_CHARACTERS, MAX_TAGS, MAX_DEPTH, MAX_ATTRIBUTES = 8_000_000, 100_000, 256, 256
"""The limits of an HTML page without its embedded images."""
MAX_TOTAL_DEPTH = 1_000_000
"""The maximum sum of the depths of a page's tags, with which the time to find its main content grows."""

IMAGES = ("img", "amp-img")
PARAGRAPHS = frozenset(
    (  # noqa: SIM905
        "address article aside blockquote center details div dl fieldset figcaption figure footer "
        "h1 h2 h3 h4 h5 h6 header hr main nav ol p pre section table ul"
    ).split()
)
LINES = frozenset({"br", "caption", "dd", "dt", "li", "summary", "tr"})
CELLS = frozenset({"td", "th"})

_UNSEEN = "title script style template svg iframe select textarea video audio rp"
_END = re.compile(r"</(body|html)\s*>|<wbr>", re.IGNORECASE)
"""The tags that libxml2 treats unlike a browser: it would drop the text after them, or nest it."""
_CONTAINER = re.compile(
    r"<!--.*?(?:-->|\Z)|<(script|style)\b.*?(?:</\1|\Z)"
    r"|<(/?)(div|article|aside|button|figure|footer|header|main|nav|ol|section|table|ul)(?=[\s>])",
    re.IGNORECASE | re.DOTALL,
)
"""The pattern of the tags that end every `div` in them. Comments and scripts are matched to skip them."""
_HIDDEN = re.compile(r"display\s*:\s*none", re.IGNORECASE)
_HIDDEN_CLASSES = frozenset(
    {"headerlink", "hash-link", "mw-editsection", "screen-reader-text", "sr-only", "visually-hidden"}
)
"""The classes that common style sheets show only to a screen reader, or under the mouse pointer."""
_CONTROLS = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f\ufffe\uffff]")


def parse_tree(markup: str) -> Element:
    """Return the root of a page's tree, or raise a `PageError` if the page exceeds a limit."""
    require_at_most(len(markup), MAX_CHARACTERS, "characters of HTML")
    require_at_most(markup.count("<"), MAX_TAGS, "tags")
    data = f"{_close_divs(_END.sub('', markup))}<p>".encode()
    # Without `huge_tree`, libxml2 stops at its own limits and returns a part of the page.
    options = {"encoding": "utf-8", "huge_tree": True, "remove_comments": True, "remove_pis": True}
    # The first pass builds no tree, which would take quadratic time in the number of a tag's attributes.
    etree.fromstring(data, etree.HTMLParser(target=_LimitChecker(), **options))
    # trafilatura needs the class `HtmlElement`. The parser of `lxml.html` looks it up slowly, in Python.
    parser = etree.HTMLParser(**options)
    parser.set_element_class_lookup(etree.ElementDefaultClassLookup(element=html.HtmlElement))
    root = etree.fromstring(data, parser)
    if root is None:
        return html.Element("html")
    # The parser accepts control characters, but lxml refuses to assign a text that has one.
    for element in root.iter() if _CONTROLS.search(root.text_content()) else ():
        element.text, element.tail = (one and _CONTROLS.sub(" ", one) for one in (element.text, element.tail))
    return root


def read_attribute(element: Element, name: str) -> str:
    """Return an attribute's value in a form that can be assigned to the text of an element."""
    return _CONTROLS.sub(" ", element.get(name, ""))


def remove_unseen(root: Element) -> None:
    """Remove scripts, styles, forms' choices and embedded players, with their text."""
    etree.strip_elements(root, *_UNSEEN.split(), with_tail=False)
    for fallback in list(root.iter("noscript")):
        _unwrap_fallback(fallback)


def remove_hidden(root: Element) -> tuple[int, set[Element]]:
    """Remove the text of buttons and invisible elements, and return its length and their images."""
    characters, images, cleared = 0, set[Element](), set[Element]()
    for element in filter(_is_hidden, root.xpath("//*[@class or @hidden or @style or self::button]")):
        if element not in cleared:
            characters += count_characters(element.text_content())
            images.update(element.iter(*IMAGES))
            element.text = None
            for inner in element.iterdescendants():
                inner.text = inner.tail = None
                cleared.add(inner)
    return characters, images


def count_characters(text: str) -> int:
    """Return the length of a text in which a run of whitespace counts once."""
    return len(" ".join(text.split()))


class _LimitChecker:
    """A target for lxml's parser, which raises a `PageError` at the first tag beyond a limit."""

    _depth = _total_depth = 0

    def start(self, _tag: str, attributes: Mapping[str, str]) -> None:
        self._depth += 1
        require_at_most(self._depth, MAX_DEPTH, "levels of nesting", "page_too_deep")
        self._total_depth += self._depth
        require_at_most(self._total_depth, MAX_TOTAL_DEPTH, "levels of nesting in all tags", "page_too_deep")
        require_at_most(len(attributes), MAX_ATTRIBUTES, "attributes in a tag")

    def end(self, _tag: str) -> None:
        self._depth -= 1

    def close(self) -> None:
        pass


def _close_divs(markup: str) -> str:
    """Add the end tags that a browser implies. libxml2 ignores `</nav>` while a `div` in it is open."""
    unclosed: list[str] = []

    def close(tag: re.Match[str]) -> str:
        if not (name := (tag[3] or "").lower()):
            return tag[0]
        if not tag[2]:
            unclosed.append(name)
        elif name in (nearest := unclosed[: -MAX_DEPTH - 1 : -1]):
            inner = nearest[: nearest.index(name)]
            del unclosed[-len(inner) - 1 :]
            return "</div>" * inner.count("div") + tag[0]
        return tag[0]

    return _CONTAINER.sub(close, markup)


def _unwrap_fallback(noscript: Element) -> None:
    """Reduce a `noscript` element to its images. After a placeholder, its image is a version of that one."""
    addresses, before = [read_attribute(one, "src") for one in noscript.iter("img")], noscript.getprevious()
    noscript.clear(keep_tail=True)
    if len(addresses) == 1 and before is not None and before.tag == "img" and not (before.tail or "").strip():
        before.set("data-lazy", addresses.pop())
    for address in addresses:
        etree.SubElement(noscript, "img", src=address)


def _is_hidden(element: Element) -> bool:
    """Return whether an element is invisible, or is a button. Some pages hide their body until it loads."""
    if element.tag in ("html", "body") or element.get("role") == "tabpanel":
        return False
    if element.tag == "button":  # A button around an image enlarges it.
        return element.find(".//img") is None
    return (
        element.get("hidden") not in (None, "until-found")
        or bool(_HIDDEN.search(element.get("style", "")))
        or not _HIDDEN_CLASSES.isdisjoint(element.get("class", "").split())
    )
