"""Provide the corrections as the pages show them: matched with the current records, and with warnings."""

from __future__ import annotations

from contextlib import suppress
from functools import cached_property

from nextscale.assets.home.corrections import find_obstacle, read_corrections
from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILIES, Family
from nextscale.jobs.curate.corrections.log import Action, Log
from nextscale.pipelines.pages.site import Site
from nextscale.pipelines.workspace.data.correction_warnings import is_curated, list_unmatched, list_warnings
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections


class ShownCorrections(MatchedCorrections):
    """The matched corrections, which also keep their warnings."""

    @property
    def actions(self) -> tuple[Action, ...]:
        """All stored actions."""
        return self.log.actions

    @property
    def unapplied(self) -> list[Action]:
        """The actions that wait to be applied."""
        return self.log.unapplied

    @cached_property
    def next_undo(self) -> Action | None:
        """The pending action that Undo withdraws, or None if there is none that can be undone."""
        action = next((one for one in reversed(self.log.actions) if one.state == "pending"), None)
        return action if action and not find_obstacle(self.log, action, is_redo=False) else None

    @cached_property
    def next_redo(self) -> Action | None:
        """The action that Redo brings back, or None if there is none or a later correction overrules it."""
        action = self.log.withdrawn[-1] if self.log.withdrawn else None
        return action if action and not find_obstacle(self.log, action, is_redo=True) else None

    @cached_property
    def warnings(self) -> list[str]:
        """The warnings about corrections that have no effect."""
        return list_warnings(self)

    @cached_property
    def unmatched(self) -> dict[Family, dict[int, str]]:
        """The names of the corrected records that the data no longer has, by family and by sample id."""
        families = (one for one in FAMILIES if one in self.log.wanted and is_curated(self, one))
        return {one: names for one in families if (names := list_unmatched(self, one))}


_latest: dict[str, ShownCorrections] = {}
"""The last result for each home. Matching reads catalogues, so it is repeated only after a change."""


def read_log_or_empty(site: Site) -> ShownCorrections:
    """Return the home's corrections for display, or none if their file is damaged, which a notice reports."""
    home, log = site.home.last_look(), Log()
    with suppress(UserError):
        log = read_corrections(site.home.uri)
    places, shown = home.places if log.actions else (), _latest.get(site.home.uri)
    if shown is None or shown.log is not log or shown.places is not places:
        shown = _latest[site.home.uri] = ShownCorrections(home.project, places, log)
    return shown
