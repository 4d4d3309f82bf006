"""A home and its recipe: find the recipe that a command should use, and open the home's Dagster instance.

The resolved recipe of the latest run is stored in the home, so that `up`, `status` and `generate` need
no argument but the home.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import sqlite3
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import TYPE_CHECKING

import yaml

from nextscale.infra import storage
from nextscale.infra.alive import in_turn
from nextscale.infra.errors import UserError
from nextscale.infra.settings import dagster_home, prepare_dagster_home, resolve_home
from nextscale.infra.yaml_model import load_yaml_model
from nextscale.jobs.places import is_own_path, map_places
from nextscale.jobs.recipe import Recipe

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator

    from dagster import DagsterInstance

    from nextscale.assets.locate import Place
    from nextscale.assets.project import Project, Watch

SHIPPED = Path(__file__).parents[1] / "recipes"
CURRENT = "recipes/current.yaml"
LAY = "recipes/home"
"""The location of the home when its recipe was written: paths in the recipe may have moved with it."""

_LINE_BREAKS = re.compile("[\x85\u2028\u2029]")

_HISTORY = ("history/runs.db", "history/runs/index.db", "schedules/schedules.db")
"""Dagster's databases in its folder, without the logs of single runs."""


@dataclass(frozen=True)
class Workspace:
    """A home and its current recipe."""

    home: str
    recipe: Recipe

    def project(self, watch: Watch | None = None) -> Project:
        """The project of this home and recipe."""
        from nextscale.assets.project import Project

        return Project(self.recipe, self.home, watch)

    def places(self) -> list[Place]:
        """Where every output of the recipe is or will be, if its inputs are finished; inputs first."""
        from nextscale.assets.locate import all_places, current_drops

        with self.look_at_instance() as instance:
            return all_places(self.project(), current_drops(instance))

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

        if self.is_read_only:
            raise UserError("the home is read-only", self.home, "Choose another --home")
        folder = prepare_dagster_home(self.home)
        # Two processes that create its tables at the same time would conflict.
        with in_turn(Path(folder, "opening")):
            return self._with_drops(DagsterInstance.from_config(folder))

    @contextmanager
    def look_at_instance(self) -> Iterator[DagsterInstance]:
        """The same for commands that change nothing; for a read-only home, a copy."""
        from dagster import DagsterInstance

        if not self.is_read_only:
            with self.open_instance() as instance:
                yield instance
            return
        with TemporaryDirectory() as folder:
            for name in _HISTORY:
                _copy_database(Path(dagster_home(self.home)) / name, Path(folder) / name)
            with self._with_drops(DagsterInstance.from_config(folder)) as instance:
                yield instance

    def _with_drops(self, instance: DagsterInstance) -> DagsterInstance:
        """Restore the drops from their listings: a home may have been copied without its history."""
        from nextscale.assets.sources import restore_drops

        restore_drops(self.project(), instance)
        return instance

    @property
    def is_read_only(self) -> bool:
        """Whether this user cannot write Dagster's records, as in a colleague's home."""
        folder = Path(dagster_home(self.home))
        there = next(parent for parent in (folder, *folder.parents) if os.path.exists(parent))
        files = [folder / name for name in _HISTORY if os.path.exists(folder / name)]
        return not all(os.access(path, os.W_OK) for path in (there, *files))

    def keep_recipe(self) -> None:
        """Store the recipe in the home: `up`, `status` and `generate` use it from now on.

        Raises:
            UserError: the home is not writable.
        """
        values = self.recipe.model_dump(mode="json")
        # YAML reads Unicode's own line breaks as spaces, unless they are escaped.
        readable = not _LINE_BREAKS.search(json.dumps(values, ensure_ascii=False))
        text = yaml.safe_dump(values, sort_keys=False, allow_unicode=readable)
        storage.publish_bytes(storage.join(self.home, CURRENT), text.encode())
        storage.publish_bytes(storage.join(self.home, LAY), self.home.encode())

    @property
    def recipe_path(self) -> str:
        """The home's recipe as a local file, for the processes that Dagster starts."""
        return _local_recipe(self.home)


def shipped_recipes() -> Iterator[str]:
    """Names of the recipes that come with the package."""
    return (path.stem for path in sorted(SHIPPED.glob("*.yaml")))


def draft(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """A home with a recipe that is not stored in it yet: its sources may not exist.

    Args:
        home: a folder or `s3://bucket/prefix`; default: NEXTSCALE_HOME, else ./.nextscale.
        recipe: a YAML file, or the name of a shipped recipe; default: the home's own.
        overrides: `dotted.key=value` settings that override the file.

    Raises:
        UserError: the recipe cannot be read or is invalid.
    """
    names = list(shipped_recipes())
    if recipe is None:
        path = resume(home).recipe_path
    elif recipe in names:  # even if there is a file of the same name
        path = str(SHIPPED / f"{recipe}.yaml")
    elif os.path.isfile(recipe):
        path = recipe
    else:
        fix = f"Use a YAML file, or the name of a shipped recipe: {', '.join(names)}"
        raise UserError("no such recipe", recipe, fix)
    model = load_yaml_model(Recipe, path, overrides)
    # Dagster runs in another folder, where relative paths would not match.
    return Workspace(resolve_home(home), map_places(model, storage.absolute, _absolute_weights))


def begin(home: str | None, recipe: str | None, overrides: list[str] | None = None) -> Workspace:
    """Make a recipe the current one of a home; arguments and errors are those of `draft`."""
    workspace = draft(home, recipe, overrides)
    workspace.keep_recipe()
    return workspace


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
        raise UserError("nothing was run in this home yet", place, fix)
    recipe, lay = load_yaml_model(Recipe, _local_recipe(place)), storage.join(place, LAY)
    then = storage.read_bytes(lay).decode() if storage.exists(lay) else place
    if then == place:
        return Workspace(place, recipe)
    follow = partial(_moved, then=then, now=place)
    workspace = Workspace(place, map_places(recipe, follow, follow))
    with suppress(UserError):  # the home may be read-only
        workspace.keep_recipe()  # the home may move again, without the files next to it
    return workspace


def _absolute_weights(name: str) -> str:
    return storage.absolute(name) if is_own_path(name) else name


def _moved(place: str, then: str, now: str) -> str:
    """The current location of a path in a recipe whose home was moved from `then` to `now`.

    Files in the folder that contains the home moved with it. Anything else is looked for at a new location
    only if it is gone from the old one.
    """
    if storage.is_remote(then) != storage.is_remote(now):
        return place
    # `/a/proj/.nextscale` is now `/b/proj2/.nextscale`: what moved is `/a/proj`.
    old, new = then, now
    while old != new and os.path.basename(old) == os.path.basename(new):
        old, new = os.path.dirname(old), os.path.dirname(new)
    if not f"{place}/".startswith(f"{old}/"):
        return place
    there = new + place.removeprefix(old)
    with_home = f"{place}/".startswith(f"{os.path.dirname(then)}/")
    return there if storage.is_there(there) and (with_home or not storage.is_there(place)) else place


def _copy_database(source: Path, target: Path) -> None:
    """Copy a read-only SQLite database, if it exists."""
    if not source.exists():
        return
    target.parent.mkdir(parents=True, exist_ok=True)
    # SQLite can read while another process writes. Alone, it would also write, unless the file is immutable.
    for mode in ("mode=ro", "immutable=1"):
        try:
            with (
                closing(sqlite3.connect(f"{source.as_uri()}?{mode}", uri=True)) as old,
                closing(sqlite3.connect(target)) as new,
            ):
                old.backup(new)
            return
        except sqlite3.OperationalError as error:
            failure = error
    fix = "Ask its owner for permission to read it"
    raise UserError(f"cannot be read ({failure})", str(source), fix) from failure


def _local_recipe(home: str) -> str:
    """The home's recipe as a local file; for a remote home, a copy next to Dagster's records."""
    uri = storage.join(home, CURRENT)
    if not storage.is_remote(home):
        return uri
    path = storage.join(prepare_dagster_home(home), "recipe.yaml")
    storage.publish_bytes(path, storage.read_bytes(uri))
    return path
