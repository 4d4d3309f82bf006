"""Tell a page's content from its menus, footers and other parts that belong to the site."""

from __future__ import annotations

import re
from typing import NamedTuple

from lxml import etree

from nextscale.jobs.ingest.sources.pages.image_tags import Element

_ROLES = frozenset({"navigation", "banner", "contentinfo", "search", "complementary", "dialog", "menu"})
_NAME = re.compile(
    r"((site|page|main|top|bottom|left|right|global|doc|print|sphinx|mw)[-_]?)?"
    r"(nav(bar|igation|header|footer|box|links)?|menu|footer|masthead|banner|breadcrumbs?|toc|pagination|pager)"
    r"|(site|sphinx)[-_]?(header|sidebar)|related([-_]posts)?|comments|catlinks|ads?|advert(isement)?"
    r"|cookie[-_]?(banner|notice|consent|bar)|(social|share)[-_]?(links|buttons|share|icons)"
)
"""The pattern of a class or id of navigation. It must match the whole name: `has-sidebar` holds content."""
_SIDES = frozenset({"header", "aside", "sidebar"})
"""The tags and names that mean navigation outside an article, but a title or a note inside one."""
_CONTAINERS = frozenset(
    {"div", "section", "ul", "ol", "dl", "table", "td", "header", "aside", "form", "footer", "nav"}
)
_ANCHORS = frozenset({"headerlink", "hash-link", "mw-editsection", "editsection", "skip-link", "sr-only"})

_MIN_LINKS, _MIN_LINKED = 4, 0.9
"""The number of links, and the fraction of the text in them, from which a list is a menu."""


class Amount(NamedTuple):
    """The contents of an element and its descendants. `linked` counts the characters in links."""

    characters: int
    linked: int
    links: int
    images: int


class NavigationFinder:
    """A classifier for the elements of one page, from which scripts and styles have been removed."""

    def __init__(self, root: Element) -> None:
        self.amounts = _count_contents(root)
        self._characters = self.amounts[root].characters
        mains = {one for one in root.xpath("//*[self::main or @role='main']") if self.amounts[one].characters}
        above = {ancestor for one in mains for ancestor in one.iterancestors()}
        self._content = above | mains
        self._frames = {one for one in above if mains.isdisjoint([one, *one.iterancestors()])}

    def is_navigation(self, element: Element) -> bool:
        """Return whether an element, with everything in it, is not part of the page's own content."""
        if element in self._content:
            return False
        classes = set(element.get("class", "").lower().split())
        if element.getparent() in self._frames or classes & _ANCHORS:
            return True
        if element.tag not in _CONTAINERS:
            return False
        amount = self.amounts[element]
        if _is_menu(element, amount):
            return True
        if not _is_marked(element, classes, amount):
            return False
        # A missing end tag puts the whole page inside its menu.
        return 2 * (amount.characters - amount.linked) < self._characters


def _count_contents(root: Element) -> dict[Element, Amount]:
    """Count the contents of every element, in one pass from the leaves up."""
    amounts: dict[Element, Amount] = {}
    for _, element in etree.iterwalk(root, ("end",)):
        texts = (element.text, *(child.tail for child in element))
        own = Amount(sum(len(" ".join(text.split())) for text in texts if text), 0, 0, element.tag == "img")
        total = Amount(*map(sum, zip(own, *(amounts[child] for child in element), strict=True)))
        is_link = element.tag == "a" and "href" in element.attrib
        amounts[element] = total._replace(linked=total.characters, links=1) if is_link else total
    return amounts


def _is_marked(element: Element, classes: set[str], amount: Amount) -> bool:
    """Return whether an element's tag, role, class or id says that it is navigation."""
    if element.tag == "nav" or element.get("role") in _ROLES:
        return True
    if element.tag == "footer":
        return element.getparent().tag not in ("figure", "blockquote")
    # Generators derive the id of a section from its heading, which may well be "Navigation".
    is_section = element.tag == "section" or "section" in classes
    id_ = "" if is_section else element.get("id", "").lower()
    if any(map(_NAME.fullmatch, [*classes, id_])):
        return True
    if _SIDES.isdisjoint([element.tag, id_, *classes]) or element.find(".//h1") is not None:
        return False
    if element.tag in _SIDES or id_ in _SIDES:
        return not element.xpath("ancestor::*[self::article or self::main or self::section or @role='main']")
    return 2 * amount.linked >= amount.characters  # DocBook's notes are called `sidebar`.


def _is_menu(element: Element, amount: Amount) -> bool:
    is_list = element.tag in ("ul", "ol", "dl") and not amount.images
    return is_list and amount.links >= _MIN_LINKS and amount.linked >= _MIN_LINKED * amount.characters
