"""A home and its recipe: store and read that recipe, and open the home's Dagster instance.

The resolved recipe of the latest run is stored in the home, so that `up`, `status` and `generate` need
no argument but the home.
"""

from __future__ import annotations

import os
import shlex
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING

from nextscale.assets.home.history.fit import Fit, find_fit, store_fit
from nextscale.assets.home.history.moved_paths import follow_move
from nextscale.assets.home.history.recipes import CURRENT as CURRENT
from nextscale.assets.home.history.recipes import (
    _leaves_other_keys_open,
    is_archived,
    replace_current,
    require_not_newer,
    update_paths,
)
from nextscale.infra import storage
from nextscale.infra.alive import in_turn
from nextscale.infra.errors import UserError
from nextscale.infra.formats import NewerFormatError
from nextscale.infra.permissions import explain_unwritable, nearest_existing
from nextscale.infra.plugins.settings import Plugin, map_plugins, plugins_in
from nextscale.infra.plugins.trust import is_trusted, trust
from nextscale.infra.settings import dagster_home, has_custom_history, prepare_dagster_home, resolve_home
from nextscale.jobs.recipe import Recipe, read_recipe

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from dagster import DagsterInstance

    from nextscale.assets.home.dagster_records import Records
    from nextscale.assets.home.history.stored import Stored
    from nextscale.assets.home.locate import Place
    from nextscale.assets.home.project import Project, Watch
    from nextscale.assets.partitions import Drops
    from nextscale.assets.planner.status import StageStatus

LAY = "recipes/home"
"""The location of the home when its recipe was written: paths in the recipe may have moved with it."""

_HISTORY = ("history/runs.db", "history/runs/index.db", "schedules/schedules.db")
"""Dagster's databases in its folder, without the logs of single runs."""


@dataclass(frozen=True)
class Workspace:
    """A home and its current recipe."""

    home: str
    recipe: Recipe
    fit: Fit | None = None
    """What was chosen for the recipe `folder`; it is stored with the recipe."""
    fit_note: str = ""
    """For that recipe: a line that says whether it is fitted, and why."""
    fitted_recipe: str = "folder"
    """The shipped recipe that the fit is of; an override may give the recipe another name."""

    def stored(self, areas: Sequence[str] | None = None) -> list[Stored]:
        """Every output in the home, or in some of its folders, whatever its recipe; inputs first."""
        from nextscale.assets.home.history.stored import AREAS, stored_outputs

        return stored_outputs(self.project(), self.places(), areas or AREAS)

    def project(self, watch: Watch | None = None) -> Project:
        """The project of this home and recipe."""
        from nextscale.assets.home.project import Project

        return Project(self.recipe, self.home, watch)

    def places(self) -> list[Place]:
        """Where every output of the recipe is or will be, if its inputs are finished; inputs first."""
        from nextscale.assets.home.locate import all_places

        return all_places(self.project(), self.drops())

    def drops(self) -> Drops:
        """The drops of every family's last discovery, in order."""
        from nextscale.assets.home.dagster_records import drops_of_home

        with self._records() as records:
            return drops_of_home(self.project(), records.drops())

    def statuses(self) -> list[StageStatus]:
        """The state of every output of the recipe, inputs first."""
        from nextscale.assets.home.dagster_records import drops_of_home
        from nextscale.assets.planner.status import all_statuses

        with self._records() as records:
            project = self.project()
            return all_statuses(project, records, drops_of_home(project, records.drops()))

    @contextmanager
    def _records(self) -> Iterator[Records]:
        """What Dagster has recorded of this home; if possible, without the time that importing it takes."""
        from nextscale.assets.home.dagster_records import InstanceRecords, read_records

        if records := read_records(self.project()):
            yield records
            return
        with self.look_at_instance() as instance:
            yield InstanceRecords(self.project(), instance)

    def last_trained(self, what: str, keys: Collection[str], select: str | None = None) -> Place:
        """The last finished output of these assets.

        Args:
            what: what they train, for the error message.
            keys: the assets' keys.
            select: what to train if there is none; default: everything.

        Raises:
            UserError: none is finished for the home's recipe.
        """
        finished = [place for place in self.places() if place.asset.key in keys and place.manifest]
        if not finished:
            choice = f" --select {select}" if select else ""
            fix = f"Train it with: nextscale run --home {shlex.quote(self.home)}{choice}"
            raise UserError(f"there is no trained {what} for its recipe", self.home, fix)
        return finished[-1]

    def open_instance(self) -> DagsterInstance:
        """The Dagster instance that stores this home's history.

        Raises:
            UserError: the home is read-only.
        """
        from dagster import DagsterInstance

        from nextscale.assets.execution.dagster_internals import reuse_sqlite_engines
        from nextscale.assets.execution.history_files import share_history_files

        reuse_sqlite_engines()
        share_history_files()
        self.require_writable()
        folder = prepare_dagster_home(self.home)
        # Two processes that create its tables at the same time would conflict.
        with in_turn(Path(folder, "opening")):
            return self._with_drops(DagsterInstance.from_config(folder))

    @contextmanager
    def look_at_instance(self) -> Iterator[DagsterInstance]:
        """Open the home's Dagster instance for a command that only reads it.

        If the home is read-only or its disk is full, this yields a copy of the history in memory.
        """
        from dagster import DagsterInstance
        from sqlalchemy.exc import OperationalError

        from nextscale.assets.execution.history_files import load_history_into_memory

        try:
            instance = self.open_instance()
        except (OSError, OperationalError, UserError):
            if self.is_read_only or not has_custom_history(self.home):
                instance = self._with_drops(load_history_into_memory(Path(dagster_home(self.home))))
            else:  # a database server needs no space here, unlike the lock that `open_instance` takes
                instance = self._with_drops(DagsterInstance.from_config(prepare_dagster_home(self.home)))
        with instance:
            yield instance

    def _with_drops(self, instance: DagsterInstance) -> DagsterInstance:
        """Restore the drops from their listings: a home may have been copied without its history."""
        from nextscale.assets.execution.sources import restore_drops

        restore_drops(self.project(), instance)
        return instance

    @property
    def is_read_only(self) -> bool:
        """Whether this user cannot write Dagster's records, as in a colleague's home."""
        return self._find_unwritable() is not None

    def require_writable(self) -> None:
        """Raise a UserError that names a file and its owner if this user cannot write Dagster's records."""
        if path := self._find_unwritable():
            scope = Path(self.home) if path.is_relative_to(self.home) else None
            raise explain_unwritable(path, scope, "the home is read-only")

    def _find_unwritable(self) -> Path | None:
        folder = Path(dagster_home(self.home))
        files = [folder / name for name in _HISTORY if os.path.exists(folder / name)]
        return next(
            (path for path in (nearest_existing(folder), *files) if not os.access(path, os.W_OK)), None
        )

    def keep_recipe(self) -> None:
        """Store the recipe in the home: `up`, `status` and `generate` use it from now on.

        Raises:
            UserError: the home is not writable.
        """
        self.remember_outputs()
        self._trust_what_was_added()
        # A first fit goes before the recipe, or a kill would leave a home that began without one. A later fit
        # goes after it: until then, the old one must say what to undo.
        if self.fit and find_fit(self.home, self.fitted_recipe) is None:
            store_fit(self.home, self.fit, self.fitted_recipe)
        self._store_recipe()
        if self.fit:
            store_fit(self.home, self.fit, self.fitted_recipe)

    def return_to_recipe(self) -> None:
        """`keep_recipe` for one from the home's history, whose plug-ins the user has not named just now."""
        self.remember_outputs()
        self._store_recipe()

    def _trust_what_was_added(self) -> None:
        """Plug-ins are the user's own, unless they came with the home: no override vouches for those."""
        if plugins := [plugin for _, plugin in plugins_in(self.recipe)]:
            before = _find_stored(self.home)
            foreign = {one.target for _, one in plugins_in(before and before.recipe) if not is_trusted(one)}
            trust([plugin for plugin in plugins if plugin.target not in foreign])

    def _store_recipe(self) -> None:
        before, lay = _find_stored(self.home), storage.join(self.home, LAY)
        then = storage.find_bytes(lay)
        # An unchanged file stays as it is, so that the release that wrote it can go on reading it.
        if (
            before is None
            or before.recipe.model_dump_json() != self.recipe.model_dump_json()
            or self._has_edited_plugins()
            or _leaves_other_keys_open(self.home, before.recipe, self.recipe)
        ):
            replace_current(self.home, self.recipe)
        elif then not in (None, self.home.encode()):
            update_paths(self.home, self.recipe)
        if then != self.home.encode():
            storage.publish_bytes(lay, self.home.encode())

    def _has_edited_plugins(self) -> bool:
        """Whether the stored file lacks a checksum. Reading it does not tell, as that looks at the files."""
        checksums = [plugin.code.checksum.encode() for _, plugin in plugins_in(self.recipe) if plugin.code]
        return any(one not in storage.read_bytes(storage.join(self.home, CURRENT)) for one in checksums)

    def remember_outputs(self) -> None:
        """Record what the outputs of the home's stored recipe were made from, before any become stale."""
        stored = _find_stored(self.home)
        if stored is None or is_archived(self.home, stored.recipe):
            return
        from nextscale.assets.home.history.origins import remember
        from nextscale.assets.home.locate import current_drops

        with stored.open_instance() as instance:
            remember(stored.project(), current_drops(instance))

    @property
    def recipe_path(self) -> str:
        """The home's recipe as a local file, for the processes that Dagster starts."""
        return _local_recipe(self.home)


def was_begun(home: str | None) -> bool:
    """Whether anything was ever run in a home."""
    return storage.exists(storage.join(resolve_home(home), CURRENT))


def resume(home: str | None) -> Workspace:
    """A home with the recipe of its latest run.

    Raises:
        UserError: nothing was ever run there.
    """
    place = resolve_home(home)
    if not was_begun(home):
        fix = f"Run: nextscale demo --home {shlex.quote(place)}"
        raise UserError("nothing has been run in this home yet", place, fix)
    workspace = _stored(place)
    if storage.find_bytes(storage.join(place, LAY)) not in (None, place.encode()):
        with suppress(UserError):  # the home may be read-only
            workspace._store_recipe()  # the home may move again, without the files next to it
    return workspace


def _stored(home: str) -> Workspace:
    try:
        recipe = read_recipe(_local_recipe(home))
    except UserError:
        require_not_newer(storage.join(home, CURRENT))
        raise
    return Workspace(home, relocate_paths(recipe, home))


def relocate_paths(recipe: Recipe, home: str) -> Recipe:
    """Update the paths in a home's stored recipe, if the home has moved since that file was written."""
    then = storage.find_bytes(storage.join(home, LAY)) or home.encode()
    moved = follow_move(recipe, then.decode(), home)
    return recipe if moved is recipe else map_plugins(moved, Plugin.refreshed)


def _find_stored(home: str) -> Workspace | None:
    """A home with its stored recipe; None if it has none, or a damaged one, which another may replace.

    Raises:
        NewerFormatError: a newer release stored it.
    """
    if not was_begun(home):
        return None
    try:
        return _stored(home)
    except NewerFormatError:
        raise
    except UserError:
        return None


def _local_recipe(home: str) -> str:
    """The home's recipe as a local file; for a remote home, a copy next to Dagster's records."""
    uri = storage.join(home, CURRENT)
    if not storage.is_remote(home):
        return uri
    path = storage.join(prepare_dagster_home(home), "recipe.yaml")
    storage.publish_if_changed(path, storage.read_bytes(uri))
    return path
