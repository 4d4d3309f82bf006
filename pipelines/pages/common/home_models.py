"""Find a home's stored models for the web UI, without listing the home more than once in a request."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field

from nextscale.assets.home.history.stored import AREAS, OutputCache, StoredOutput, stored_outputs
from nextscale.assets.home.locate import Place
from nextscale.infra.errors import UserError
from nextscale.pipelines.pages.common.snapshot import Snapshot, SnapshotCache
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.ranking import find_best
from nextscale.pipelines.workspace.models.resolve import (
    choose_model,
    expand_name,
    is_stored_model,
    split_step,
    stored_models,
)
from nextscale.pipelines.workspace.models.stored_model import StoredModel


@dataclass(frozen=True)
class _RequestWorkspace(Workspace):
    """A workspace that takes its output locations from a snapshot, and lists each set of folders once."""

    known_places: list[Place] = field(default_factory=list)
    cache: OutputCache = field(default_factory=OutputCache)
    _stored: dict[tuple[str, ...], list[StoredOutput]] = field(default_factory=dict)

    def places(self) -> list[Place]:
        return self.known_places

    def stored(self, areas: Sequence[str] | None = None) -> list[StoredOutput]:
        if (key := tuple(areas or AREAS)) not in self._stored:
            self._stored[key] = stored_outputs(self.project(), self.known_places, key, self.cache)
        return self._stored[key]


def open_for_request(home: Snapshot) -> Workspace:
    """Return a workspace for reading a home during one request. It does not notice later changes."""
    return _RequestWorkspace(
        home.project.home,
        home.project.recipe,
        known_places=home.places,
        cache=home.output_cache.without_listings(),
    )


def read_ahead(home: SnapshotCache) -> None:
    """Fill the caches of the home's models, which takes seconds if there are hundreds of them."""
    with suppress(UserError):  # The first page that needs the models reports the problem.
        find_best(stored_models(open_for_request(home.look())))


def find_home_model(workspace: Workspace, name: str, finished: bool = True) -> StoredModel:
    """Find a stored model of this home by its name, and raise a `UserError` if there is none.

    Paths are rejected, because the web UI must not read any path that the recipe does not name.
    """
    full = expand_name(workspace.home, name)
    if full.count("/") != 1 or not is_stored_model(workspace.home, split_step(full)[0]):
        raise UserError("the home has no such model", name[:80], "Choose one from the table of trainings")
    return choose_model(workspace, full, None, finished)
