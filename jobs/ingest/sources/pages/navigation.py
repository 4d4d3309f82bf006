"""Tell a page's content from its menus, footers and other parts that belong to the site."""

from __future__ import annotations

import re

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


class NavigationFinder:
    """A classifier for the elements of one page, from which scripts and styles have been removed."""

    def __init__(self, root: Element) -> None:
        self._characters = count_characters(root)
        mains = [one for one in root.xpath("//main | //*[@role='main']") if count_characters(one)]
        above = {ancestor for one in mains for ancestor in one.iterancestors()}
        self._content = above | set(mains)
        self._frames = {one for one in above if set(mains).isdisjoint([one, *one.iterancestors()])}

    def is_navigation(self, element: Element) -> bool:
        """Return whether an element, with everything in it, is not part of the page's own content."""
        if element in self._content:
            return False
        classes = set(element.get("class", "").lower().split())
        if element.getparent() in self._frames or classes & _ANCHORS:
            return True
        if element.tag not in _CONTAINERS:
            return False
        if _is_menu(element):
            return True
        if not _is_marked(element, classes):
            return False
        # A missing end tag puts the whole page inside its menu.
        return 2 * (count_characters(element) - _count_linked(element)) < self._characters


def count_characters(element: Element) -> int:
    """Count the characters of an element's text, with each run of whitespace as one."""
    return int(element.xpath("string-length(normalize-space())"))


def _is_marked(element: Element, classes: set[str]) -> bool:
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
    return 2 * _count_linked(element) >= count_characters(element)  # DocBook's notes are called `sidebar`.


def _is_menu(element: Element) -> bool:
    if element.tag not in ("ul", "ol", "dl") or element.find(".//img") is not None:
        return False
    links = int(element.xpath("count(.//a[@href])"))
    return links >= _MIN_LINKS and _count_linked(element) + links >= _MIN_LINKED * count_characters(element)


def _count_linked(element: Element) -> int:
    return sum(len(text.strip()) for text in element.xpath(".//a[@href]//text()", smart_strings=False))
