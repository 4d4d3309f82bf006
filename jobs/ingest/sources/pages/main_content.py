"""Remove the menus, footers, comments and other boilerplate from the tree of an HTML page.

trafilatura decides which text is the main content. Its own output has no responsive images, and loses many
others. So its text is matched back to the page's tree, where every image still has its place.

A *run* is the text between two line breaks. The *body* is the smallest element with most of the main text.
"""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Sequence
from copy import deepcopy
from dataclasses import dataclass, field
from itertools import pairwise

import trafilatura
from lxml import etree

from nextscale.jobs.ingest.sources.pages.html_tree import CELLS, IMAGES, LINES, PARAGRAPHS, count_characters
from nextscale.jobs.ingest.sources.pages.image_tags import Element

_BREAKS = PARAGRAPHS | LINES | CELLS
_HEADINGS = ("h1", "h2", "h3", "h4", "h5", "h6", "dt")
_NOT_LETTERS = re.compile(r"\W+")
_WINDOW = 20
"""The number of letters from which a match is no coincidence. Shorter runs must match a whole line."""
_BODY_FRACTION = 0.85
_MAX_CAPTION = 400
"""The maximum number of letters in a caption. An image with more text beside it shares that text's fate."""

# trafilatura logs a warning for every page in which it finds no text.
logging.getLogger("trafilatura").setLevel(logging.CRITICAL)


@dataclass(eq=False)
class _Run:
    """The text between two line breaks, in the element `block`. `letters` is its text without punctuation."""

    block: Element
    places: list[tuple[Element, str]] = field(default_factory=list)
    """The elements that hold the text, each with the name of the attribute: `text` or `tail`."""
    letters: str = ""
    linked: int = 0
    """The number of letters in links."""


class _Extract:
    """The text that trafilatura finds in a page, and the numbers of the images among that text."""

    def __init__(self, root: Element) -> None:
        page = deepcopy(root)
        for number, image in enumerate(page.iter(*IMAGES)):
            image.attrib.clear()
            image.tag = "img"
            image.set("src", f"{number}.png")
        etree.strip_attributes(page, "colspan", "rowspan")  # trafilatura would create every spanned cell.
        for division in page.xpath("//div[text()[string-length(normalize-space()) > 40]]"):
            _wrap_paragraphs(division)
        # With any format but its default, trafilatura returns the tree without writing it as text.
        found = trafilatura.bare_extraction(
            page, fast=True, include_comments=False, include_images=True, output_format="xml"
        )
        body = found.body if isinstance(found, trafilatura.settings.Document) else etree.Element("body")
        names = (one.get("src", "").rpartition("/")[2] for one in body.iter("graphic"))
        self.images = {int(name[:-4]) for name in names if name[:-4].isdecimal()}
        etree.strip_tags(body, "graphic", "code", "hi", "del")
        self.letters = _keep_letters("".join(body.itertext()))
        self._lines = {_keep_letters(line) for text in body.itertext() for line in (text, *text.splitlines())}
        self._windows = {self.letters[at : at + _WINDOW] for at in range(len(self.letters))}

    def has(self, letters: str) -> bool:
        """Return whether the extracted text has a short run as a line, or most of a longer run."""
        if len(letters) < _WINDOW:
            return letters in self._lines
        starts = {*range(0, len(letters) - _WINDOW, _WINDOW), len(letters) - _WINDOW}
        return 2 * sum(letters[at : at + _WINDOW] in self._windows for at in starts) > len(starts)


def remove_boilerplate(root: Element) -> tuple[int, set[Element]]:
    """Remove the text outside a page's main content, and return its length and the images outside it.

    A page in which trafilatura finds no sentence, such as a single figure, stays whole.
    """
    extract, runs = _Extract(root), _list_runs(root)
    found = [run for run in runs if run.letters and extract.has(run.letters)]
    if not (sentences := [run for run in found if len(run.letters) >= _WINDOW]):
        return 0, set()
    body = _find_body(sentences)
    inside = set(body.iter())
    known = {run.letters for run in sentences if run.block in inside}
    # Outside the body, a short or repeated text is probably a menu entry or a teaser.
    kept = {run for run in found if run.block in inside}
    kept |= {run for run in sentences if run.letters not in known}
    kept |= _find_title(runs, next(run for run in sentences if run.block in inside))
    for run, following in reversed(list(pairwise(runs))):
        if run.block.tag in _HEADINGS and run.block in inside and following in kept:
            kept.add(run)
    layout = _Layout(runs, kept)
    images = {
        image
        for number, image in enumerate(root.iter(*IMAGES))
        if number in extract.images or (image in inside and layout.is_illustration(image))
    }
    kept |= {run for run in runs if run not in kept and layout.completes_content(run, images)}
    # The first and the last section of a manual may lie outside the body. Advertisements are links.
    start = next(run.block for run in runs if run in kept and run.letters)
    later = start.xpath("following::img[not(ancestor::a)]")
    images |= {image for image in later if layout.is_illustration(image)}
    places = [place for run in runs if run not in kept for place in run.places]
    characters = count_characters(" ".join(getattr(*place) for place in places))
    for element, name in places:
        setattr(element, name, None)
    return characters, set(root.iter(*IMAGES)) - images


class _Layout:
    """The numbers of kept, dropped and linked letters in each element of a page."""

    def __init__(self, runs: Sequence[_Run], kept: set[_Run]) -> None:
        self._kept = _sum_upwards([(run.block, len(run.letters)) for run in kept])
        self._dropped = _sum_upwards([(run.block, len(run.letters)) for run in runs if run not in kept])
        self._linked = _sum_upwards([(run.block, run.linked) for run in runs if run not in kept])

    def is_illustration(self, image: Element) -> bool:
        """Return whether an image stands in the main text, either alone or in a box with only a caption."""
        box = self._find_box(image)
        is_caption = self._dropped[box] <= _MAX_CAPTION and 2 * self._linked[box] <= self._dropped[box]
        return is_caption and box.tag not in ("nav", "footer")

    def completes_content(self, run: _Run, images: set[Element]) -> bool:
        """Return whether a run is in a list or table of the text, a caption, or punctuation in the text."""
        if any(map(self._belongs_to_text, run.block.iterancestors("ul", "ol", "dl", "table"))):
            return True
        if not run.letters:
            return (
                bool(self._kept[run.block] or self._kept[run.block.getparent()]) and run.block.tag != "body"
            )
        figure = run.block.getparent() if run.block.tag == "figcaption" else None
        return figure is not None and next(figure.iter(*IMAGES), None) in images

    def _belongs_to_text(self, group: Element) -> bool:
        """Return whether a list or table without links is mostly kept, or continues a kept paragraph."""
        before = group.getprevious()
        continues = before is not None and before.tag == "p" and self._kept[before] > 0
        return not self._linked[group] and (continues or self._kept[group] > self._dropped[group])

    def _find_box(self, element: Element) -> Element:
        """Return the outermost element around an element that has none of the main text."""
        for parent in element.iterancestors():
            if self._kept[parent]:
                break
            element = parent
        return element


def _wrap_paragraphs(division: Element) -> None:
    """Put the loose text of a `div` into paragraphs. trafilatura would overlook DocBook's prose."""
    children, paragraph = list(division), division.makeelement("p")
    paragraph.text, division.text = division.text, None
    division.insert(0, paragraph)
    for child in children:
        if child.tag in PARAGRAPHS:
            paragraph = division.makeelement("p")
            paragraph.text, child.tail = child.tail, None
            child.addnext(paragraph)
        else:
            paragraph.append(child)


def _keep_letters(text: str) -> str:
    return _NOT_LETTERS.sub("", text)


def _list_runs(root: Element) -> list[_Run]:
    """Split a page's text into runs, in reading order."""
    blocks, runs, links = [root], [_Run(root)], 0
    for event, element in etree.iterwalk(root, ("start", "end")):
        is_start = event == "start"
        if element.tag in _BREAKS:
            blocks.append(element) if is_start else blocks.pop()
            runs.append(_Run(blocks[-1]))
        elif element.tag == "a" and "href" in element.attrib:
            links += 1 if is_start else -1
        name = "text" if is_start else "tail"
        if (text := getattr(element, name)) and (runs[-1].places or not text.isspace()):
            letters = _keep_letters(text)
            runs[-1].places.append((element, name))
            runs[-1].letters += letters
            runs[-1].linked += len(letters) if links else 0
    return [run for run in runs if run.places]


def _sum_upwards(amounts: Sequence[tuple[Element, int]]) -> Counter[Element]:
    """Add each amount to its element and to all of that element's ancestors."""
    own = Counter[Element]()
    for element, amount in amounts:
        own[element] += amount
    totals = own.copy()
    for element, amount in own.items():
        for ancestor in element.iterancestors() if amount else ():
            totals[ancestor] += amount
    return totals


def _find_body(sentences: Sequence[_Run]) -> Element:
    """Return the smallest element that contains most of the letters of some runs, and is not one of them."""
    totals = _sum_upwards([(run.block, len(run.letters)) for run in sentences])
    needed = _BODY_FRACTION * max(totals.values())
    containers = (one for one, total in totals.items() if total >= needed)
    body = max(containers, key=lambda one: sum(1 for _ in one.iterancestors()))
    while body.tag in ("p", "pre", "blockquote", "li", "ul", "ol", "dl", "dd", "tr", "tbody", "table"):
        body = body.getparent()
    return body


def _find_title(runs: Sequence[_Run], first: _Run) -> set[_Run]:
    """Return the runs of the last `h1` that starts before the main text."""
    titles = [run.block for run in runs[: runs.index(first) + 1] if run.block.tag == "h1"]
    return {run for run in runs if titles and run.block is titles[-1]}
