"""Declare the five places in the web UI's header, and the pages that belong to each."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Tab:
    """A link to one page of a place."""

    label: str
    path: str
    titles: tuple[str, ...] = ()
    """The titles of the templates that mark this tab as the current one, besides its label."""
    is_private: bool = False
    """Whether the shared read-only UI lacks the page."""


_PLACES = {
    "Overview": [Tab("Overview", "/")],
    "Data": [
        Tab("Gallery", "/data", ("Data",)),
        Tab("Corrections", "/corrections"),
        Tab("Thresholds", "/thresholds"),
        Tab("Composition", "/composition"),
        Tab("Data cards", "/cards"),
        Tab("Add data", "/start", is_private=True),
    ],
    "Training": [
        Tab("Models", "/training", ("Training",)),
        Tab("Compare", "/variants"),
        Tab("Benchmarks", "/benchmarks", ("Review",)),
    ],
    "Generate": [Tab("Generate", "/draw", is_private=True)],
    "Settings": [Tab("Settings", "/settings", is_private=True), Tab("Recipe", "/recipe", is_private=True)],
}


@dataclass(frozen=True)
class Navigation:
    """The tabs of each place, by its name, and the place and the tab of the current page."""

    places: dict[str, list[Tab]]
    place: str = "Overview"
    tab: Tab | None = None


def build_navigation(title: str, read_only: bool) -> Navigation:
    """Build the navigation of the page with this title. A page without a tab belongs to the overview."""
    places = {
        name: shown
        for name, tabs in _PLACES.items()
        if (shown := [tab for tab in tabs if not (read_only and tab.is_private)])
    }
    for name, tabs in places.items():
        for tab in tabs:
            if title in (tab.label, *tab.titles):
                return Navigation(places, name, tab)
    return Navigation(places)
