"""Rewrite the HTML elements whose meaning lies in their position or style, so that plain text keeps it.

Without this, 10<sup>3</sup> would read "103", and a struck-out price would join the new one.
"""

from __future__ import annotations

import re

from nextscale.jobs.ingest.sources.pages.html_tree import CELLS, IMAGES, LINES, PARAGRAPHS, read_attribute
from nextscale.jobs.ingest.sources.pages.image_tags import Element

_ENCLOSED = {"del": "~~~~", "s": "~~~~", "strike": "~~~~", "rt": "()", "q": '""'}
"""The marks around the text of struck-out passages, of ruby annotations and of quotations."""
_PLAIN_RAISED = re.compile(r"st|nd|rd|th|e|er|re|ème|[oa]s?|[®™©*†‡º°ª]+|\[.*\]|\(.*\)")
"""The pattern of raised text that needs no mark, such as the ending of an ordinal number."""
_FLAT_MATHML = frozenset({"math", "mi", "mn", "mo", "mrow", "mspace", "mstyle", "mtext", "semantics"})
_STANDS_FOR_TEXT = re.compile(r"\b(math|(la)?tex|equation|formula\w*|emoji|smiley)\b")
"""The pattern of the classes of images that are replaced by their `alt` text, as a sentence needs them."""


def rewrite_formulas(root: Element) -> list[str]:
    """Replace each formula by its TeX source between dollars, and return a name for each that has none.

    MathML without a source is dropped, unless it is a single line of symbols.
    """
    for script in root.xpath("//script[starts-with(@type, 'math/tex')]"):
        _replace_by_text(script, f"${(script.text or '').strip()}$")
    dropped = []
    for math in list(root.iter("math")):
        source = math.xpath("string(.//annotation[contains(@encoding, 'tex')])")
        source = (source or read_attribute(math, "alttext")).strip()
        is_flat = all(one.tag in _FLAT_MATHML for one in math.iter())
        dropped += [] if source or is_flat else ["MathML"]
        text = f"${source}$" if source else math.text_content() if is_flat else ""
        _replace_by_text(_find_rendering(math), text)
    return dropped


def mark_styles(root: Element) -> None:
    """Write raised text as `^3`, lowered text as `_2` and struck text as `~~40~~`. Drop footnote marks."""
    for element in reversed(list(root.iter("sup", "sub", *_ENCLOSED))):
        if not (text := element.text_content().strip()):
            continue
        if marks := _ENCLOSED.get(element.tag):
            _enclose(element, marks[: len(marks) // 2], marks[len(marks) // 2 :])
        elif _is_footnote_mark(element, text):
            _replace_by_text(element, "")
        elif _is_attached(element) and not (element.tag == "sup" and _PLAIN_RAISED.fullmatch(text)):
            mark, is_simple = "^" if element.tag == "sup" else "_", len(text) == 1 or text.isdecimal()
            _enclose(element, mark if is_simple else mark + "{", "" if is_simple else "}")


def replace_text_images(root: Element) -> set[Element]:
    """Put the `alt` text after each image that stands for a formula or an emoji, and return those images."""
    images = {
        one for one in root.iter(*IMAGES) if one.get("alt") and _STANDS_FOR_TEXT.search(one.get("class", ""))
    }
    for image in images:
        image.tail = read_attribute(image, "alt") + (image.tail or "")
    return images


def _find_rendering(math: Element) -> Element:
    """Return the element around a formula's MathML and its visible copy, as KaTeX and Wikipedia write it."""
    outer = math
    for parent in math.iterancestors():
        is_inline = not any(parent.tag in tags for tags in (PARAGRAPHS, LINES, CELLS, ("body", "html")))
        if not is_inline or len(parent) > 3 or (parent.text or "").strip():
            break
        copies = (one is outer or one.get("aria-hidden") == "true" for one in parent)
        if not all(copies) or any((one.tail or "").strip() for one in parent):
            break
        outer = parent
    return outer


def _is_footnote_mark(element: Element, text: str) -> bool:
    if element.tag != "sup" or len(text) > 20:
        return False
    return element.find(".//a[@href]") is not None or "#" in element.getparent().get("href", "")


def _is_attached(element: Element) -> bool:
    """Return whether something precedes an element. READMEs put a whole line of small print in `<sub>`."""
    before = element.getprevious()
    if before is None:
        return bool((element.getparent().text or "").strip()) or len(element.text_content()) < 10
    return bool((before.tail or "").strip()) or before.tag not in ("br", *IMAGES, *PARAGRAPHS)


def _enclose(element: Element, before: str, after: str) -> None:
    element.tag, element.text = "span", before + (element.text or "").lstrip()
    if len(element):
        element[-1].tail = (element[-1].tail or "") + after
    else:
        element.text = element.text.rstrip() + after + " " * element.text[-1:].isspace()


def _replace_by_text(element: Element, text: str) -> None:
    element.clear(keep_tail=True)
    element.tag, element.text = "span", text
