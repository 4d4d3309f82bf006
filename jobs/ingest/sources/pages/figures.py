"""Find the captions of a page's images from the page's structure, without reading their words.

A caption is the text of a figure, which is a `figure` element or a box that a common site generator writes
in its place. Outside a figure, it is an element beside an image that is marked as a caption, or a line of
italic or small print below an image, which is how Markdown's authors write captions.
"""

from __future__ import annotations

import re

from nextscale.jobs.ingest.sources.pages.html_tree import IMAGES
from nextscale.jobs.ingest.sources.pages.image_tags import Element

_FIGURE_CLASSES = frozenset({"figure", "imageblock", "wp-caption", "gallerybox", "thumbinner"})
"""The classes of a figure's box in Sphinx and DocBook, Asciidoctor, WordPress and MediaWiki."""
_CAPTION_CLASS = re.compile(r"caption(?!ed)", re.IGNORECASE)
_SMALL_PRINT = ("em", "i", "small", "sub")
_MAX_STEPS = 4
"""The number of neighbours and parents of a caption among which its image is searched."""


def find_captions(root: Element) -> dict[Element, list[Element]]:
    """Return the images of each figure or caption in a page, keyed by the element that holds the text."""
    holders = {one for image in root.iter(*IMAGES) for one in (image, *image.iterancestors())}
    found: dict[Element, list[Element]] = {}
    for element in root.iter():
        if element in holders:
            if _is_figure(element):
                found[element] = list(element.iter(*IMAGES))
        elif _is_caption(element) or element.tag in _SMALL_PRINT:
            neighbour = _find_neighbour(element, holders, is_above=True)
            # A caption precedes its image only if it opens their box.
            if neighbour is None and _is_caption(element) and element.getprevious() is None:
                neighbour = _find_neighbour(element, holders, is_above=False)
            if neighbour is not None and (_is_caption(element) or _is_whole_line(element)):
                found[element] = list(neighbour.iter(*IMAGES))
    return found


def _is_figure(element: Element) -> bool:
    has_class = not _FIGURE_CLASSES.isdisjoint(element.get("class", "").split())
    return has_class or "figure" in (element.tag, element.get("role"))


def _is_caption(element: Element) -> bool:
    is_named = element.tag in ("figcaption", "caption") or element.get("role") == "caption"
    return element.getparent() is not None and (
        is_named or bool(_CAPTION_CLASS.search(element.get("class", "")))
    )


def _is_whole_line(element: Element) -> bool:
    """Return whether an element ends its line, and does not introduce what follows with a colon."""
    following = element.getnext()
    is_last = following is None or following.tag in ("br", *IMAGES)
    return is_last and not (element.tail or "").strip() and not element.text_content().rstrip().endswith(":")


def _find_neighbour(element: Element, holders: set[Element], is_above: bool) -> Element | None:
    """Return the element with only images that is next to an element, if no text lies between the two."""
    for _ in range(_MAX_STEPS):
        sibling = element.getprevious() if is_above else element.getnext()
        if (parent := element.getparent()) is None:
            return None
        between = element.tail if not is_above else parent.text if sibling is None else sibling.tail
        if (between or "").strip() or (sibling is not None and any(map(str.strip, sibling.itertext()))):
            return None
        if sibling in holders:
            return sibling
        element = parent if sibling is None else sibling
    return None
