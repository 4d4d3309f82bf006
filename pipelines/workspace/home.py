"""Define `Workspace`, which stores and reads a home's recipe and opens the home's Dagster instance.

The resolved recipe of the latest run is stored in the home, so that `up`, `status` and `generate` need no
argument but the home.
"""

from __future__ import annotations

import json
import os
import shlex
from contextlib import AbstractContextManager, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from nextscale.assets.home.corrections import hash_applied_corrections, with_corrections
from nextscale.assets.home.history.fit import Fit
from nextscale.assets.home.history.layers import HomeLayers, Layers, read_layers, store_layers
from nextscale.assets.home.history.moved_paths import follow_move
from nextscale.assets.home.history.recipes import CURRENT as CURRENT
from nextscale.assets.home.history.recipes import (
    LOCATION,
    dump_recipe,
    is_archived,
    recipe_id,
    replace_current,
    require_not_newer,
)
from nextscale.infra.config.settings import (
    dagster_home,
    has_custom_history,
    prepare_dagster_home,
    resolve_home,
)
from nextscale.infra.config.yaml_model import load_yaml_model
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.permissions import explain_unwritable, nearest_existing
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.infra.plugins.settings import Plugin, map_plugins, plugins_in
from nextscale.infra.plugins.trust import is_trusted, trust
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.migrate.home import migrate_home

if TYPE_CHECKING:
    from collections.abc import Collection, Iterator, Sequence

    from dagster import DagsterInstance

    from nextscale.assets.home.dagster_records import Records
    from nextscale.assets.home.history.stored import StoredOutput
    from nextscale.assets.home.locate import Place
    from nextscale.assets.home.project import Project, Watch
    from nextscale.assets.partitions import Drops
    from nextscale.assets.planner.status import StageStatus

TRIAL_HOME = "trial"
"""The subfolder of a home that is the home of `nextscale run --limit`."""

_HISTORY = ("history/runs.db", "history/runs/index.db", "schedules/schedules.db")
"""The paths of Dagster's SQLite databases within its folder, except the event logs of individual runs."""


@dataclass(frozen=True)
class Workspace:
    """A home (output directory) paired with a recipe, with access to the outputs and the run history."""

    home: str
    recipe: Recipe
    fit: Fit | None = None
    """The image size and the settings that were chosen for the machine and the images, if the recipe asks."""
    fit_note: str = ""
    """A message for the user that says whether the recipe was fitted to the data and machine, and why."""
    layers: HomeLayers | None = field(default=None, compare=False, repr=False)
    """The layers to store with the recipe, or None to leave the home's layers as they are."""
    notes: tuple[str, ...] = ()
    """Messages for the user about settings that change other values, or that have no effect."""
    fit_problem: UserError | None = field(default=None, compare=False, repr=False)
    """The reason why the cluster that the recipe was fitted for is unknown, or None if the fit is final."""

    def __post_init__(self) -> None:
        # The corrections decide which assets there are, so every reader of the recipe needs them.
        object.__setattr__(self, "recipe", with_corrections(self.recipe, hash_applied_corrections(self.home)))

    def find_layers(self) -> Layers | None:
        """Return the stored layers from which the home's recipe was merged, or None if it has none."""
        known = read_layers(self.home)
        return known.find_layers(recipe_id(self.recipe)) if known else None

    def stored(self, areas: Sequence[str] | None = None) -> list[StoredOutput]:
        """Return the outputs of all recipes in the home, upstream first, or only those in `areas`."""
        from nextscale.assets.home.history.stored import AREAS, stored_outputs

        return stored_outputs(self.project(), self.places(), areas or AREAS)

    def project(self, watch: Watch | None = None) -> Project:
        """Build the `Project` for this home and recipe. `watch` creates the progress reporter of each job."""
        from nextscale.assets.home.project import Project

        return Project(self.recipe, self.home, watch)

    def places(self) -> list[Place]:
        """Return the location of every output of the recipe whose inputs are finished, upstream first."""
        from nextscale.assets.home.locate import all_places

        return all_places(self.project(), self.drops())

    def drops(self) -> Drops:
        """Return each family's drops (data partitions), in order, as of the last listing of its source."""
        from nextscale.assets.home.dagster_records import drops_of_home

        with self._records() as records:
            return drops_of_home(self.project(), records.drops())

    def statuses(self) -> list[StageStatus]:
        """Return the status of every output of the recipe, such as fresh or stale, upstream first."""
        from nextscale.assets.home.dagster_records import drops_of_home
        from nextscale.assets.planner.status import all_statuses

        with self._records() as records:
            project = self.project()
            return all_statuses(project, records, drops_of_home(project, records.drops()))

    def list_tried_assets(self) -> set[str]:
        """Return the keys of the recipe's assets that have an output whose latest record is a trial's."""
        from nextscale.assets.graph import job_assets
        from nextscale.assets.home.dagster_records import is_last_built_by_trial

        with self._records() as records:
            return {one.key for one in job_assets(self.recipe) if is_last_built_by_trial(records, one.key)}

    @contextmanager
    def _records(self) -> Iterator[Records]:
        """Yield Dagster's records of this home. If possible, read them without the slow import of Dagster."""
        from nextscale.assets.home.dagster_records import InstanceRecords, read_records

        if records := read_records(self.project()):
            yield records
            return
        with self.look_at_instance() as instance:
            yield InstanceRecords(self.project(), instance)

    def last_trained(self, what: str, keys: Collection[str], select: str | None = None) -> Place:
        """Return the location of the last finished output among the given training assets.

        Args:
            what: the name of the model that the assets train, for the error message.
            keys: the keys of the assets.
            select: the `--select` value that the error message suggests. Default: no selection.

        Raises:
            UserError: none of the assets is finished for the home's recipe.
        """
        finished = [place for place in self.places() if place.asset.key in keys and place.manifest]
        if not finished:
            choice = f" --select {select}" if select else ""
            fix = f"Train it with: nextscale run --home {shlex.quote(self.home)}{choice}"
            raise UserError(f"there is no trained {what} for its recipe", self.home, fix)
        return finished[-1]

    def open_instance(self) -> DagsterInstance:
        """Open the Dagster instance that stores this home's run history.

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
        with take_turn_to_open(folder):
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
        except OSError, OperationalError, UserError:
            if self.is_read_only or not has_custom_history(self.home):
                instance = self._with_drops(load_history_into_memory(Path(dagster_home(self.home))))
            else:  # A database server needs no local disk space, unlike the lock in `open_instance`.
                instance = self._with_drops(DagsterInstance.from_config(prepare_dagster_home(self.home)))
        with instance:
            yield instance

    def _with_drops(self, instance: DagsterInstance) -> DagsterInstance:
        """Restore the instance's drop partitions from the stored source listings, and return the instance.

        This is needed if the home was copied without its run history.
        """
        from nextscale.assets.execution.sources import restore_drops

        restore_drops(self.project(), instance)
        return instance

    @property
    def is_read_only(self) -> bool:
        """Whether this user lacks permission to write Dagster's records, as in a colleague's home."""
        return self._find_unwritable() is not None

    def require_writable(self) -> None:
        """Raise a `UserError` with the file and its owner if this user cannot write Dagster's records."""
        if path := self._find_unwritable():
            scope = Path(self.home) if path.is_relative_to(self.home) else None
            raise explain_unwritable(path, scope, "the home is read-only")

    def _find_unwritable(self) -> Path | None:
        folder = Path(dagster_home(self.home))
        files = [folder / name for name in _HISTORY if os.path.exists(folder / name)]
        return next(
            (path for path in (nearest_existing(folder), *files) if not os.access(path, os.W_OK)), None
        )

    def require_final_fit(self) -> None:
        """Raise a `UserError` if the recipe was fitted for an unknown cluster, and so can only be shown."""
        if self.fit_problem:
            raise self.fit_problem

    def keep_recipe(self) -> None:
        """Store the recipe in the home: `up`, `status` and `generate` use it from now on.

        Raises:
            UserError: the home is not writable, or the recipe was fitted for an unknown cluster.
        """
        self.require_final_fit()
        self.remember_outputs()
        if self.layers is None:
            self._trust_what_was_added()
        else:  # The layers come first, because they also describe the previous recipe.
            store_layers(self.home, self.layers)
        self._store_recipe()

    def _trust_what_was_added(self) -> None:
        """Mark the recipe's plug-ins as trusted, except for untrusted plug-ins in the home's stored recipe.

        Those came with the home, and overriding some other setting does not mean that the user trusts them.
        """
        if plugins := [plugin for _, plugin in plugins_in(self.recipe)]:
            before = _find_stored(self.home)
            foreign = {one.target for _, one in plugins_in(before and before.recipe) if not is_trusted(one)}
            trust([plugin for plugin in plugins if plugin.target not in foreign])

    def _store_recipe(self) -> None:
        before, lay = _find_stored(self.home), storage.join(self.home, LOCATION)
        then = storage.find_bytes(lay)
        if (
            before is None
            # The JSON texts are compared, because the order of the stages matters.
            or json.dumps(dump_recipe(before.recipe)) != json.dumps(dump_recipe(self.recipe))
            or self._has_edited_plugins()
            or then not in (None, self.home.encode())
        ):
            replace_current(self.home, self.recipe)
        if then != self.home.encode():
            storage.publish_bytes(lay, self.home.encode())

    def _has_edited_plugins(self) -> bool:
        """Return whether a plug-in's current code checksum is missing from the stored recipe file.

        The raw bytes are searched, because parsing the recipe would recompute the checksums from the code.
        """
        checksums = [plugin.code.checksum.encode() for _, plugin in plugins_in(self.recipe) if plugin.code]
        return any(one not in storage.read_bytes(storage.join(self.home, CURRENT)) for one in checksums)

    def remember_outputs(self) -> None:
        """Record the provenance of the stored recipe's outputs, before a new recipe makes them stale."""
        stored = _find_stored(self.home)
        if stored is None or is_archived(self.home, stored.recipe):
            return
        from nextscale.assets.home.history.origins import remember
        from nextscale.assets.home.locate import current_drops

        with stored.open_instance() as instance:
            remember(stored.project(), current_drops(instance))

    @property
    def recipe_path(self) -> str:
        """The path of a local file with the home's stored recipe, for the processes that Dagster starts."""
        return _local_recipe(self.home)


def take_turn_to_open(folder: str) -> AbstractContextManager[int]:
    """Return the lock to hold while opening the Dagster instance in a folder.

    Two processes that create its database tables at the same time would conflict.
    """
    return in_turn(Path(folder, "opening"))


def open_home(home: str | None = None) -> str:
    """Return the absolute location of a home, after bringing it to the current format.

    Raises:
        UserError: the location is invalid, or the home has a newer format or cannot be migrated.
    """
    migrate_home(place := resolve_home(home))
    return place


def was_begun(home: str | None) -> bool:
    """Return whether anything was ever run in a home, which is the case if it has a stored recipe."""
    return storage.exists(storage.join(open_home(home), CURRENT))


def resume(home: str | None) -> Workspace:
    """Open a home with the recipe of its latest run.

    Raises:
        UserError: nothing was ever run in the home.
    """
    place = resolve_home(home)
    if not was_begun(home):
        fix = f"Run: nextscale demo --home {shlex.quote(place)}"
        raise UserError("nothing has been run in this home yet", place, fix)
    workspace = _open_stored(place)
    if storage.find_bytes(storage.join(place, LOCATION)) not in (None, place.encode()):
        with suppress(UserError):  # The home may be read-only.
            # Store the updated paths now: the home may move again, this time without the files next to it.
            workspace._store_recipe()
    return workspace


def _open_stored(home: str) -> Workspace:
    try:
        recipe = load_yaml_model(Recipe, _local_recipe(home), context=AT_BASELINE.context)
    except UserError:
        require_not_newer(storage.join(home, CURRENT))
        raise
    return Workspace(home, relocate_paths(recipe, home))


def relocate_paths(recipe: Recipe, home: str) -> Recipe:
    """Update the paths in a home's stored recipe, if the home has moved since that file was written."""
    then = storage.find_bytes(storage.join(home, LOCATION)) or home.encode()
    moved = follow_move(recipe, then.decode(), home)
    return recipe if moved is recipe else map_plugins(moved, Plugin.refreshed)


def _find_stored(home: str) -> Workspace | None:
    """Open a home with its stored recipe, or return None if that recipe is missing or damaged.

    A damaged recipe is not an error here, so that a new recipe can replace it.

    Raises:
        NewerFormatError: a newer release stored the recipe.
    """
    if not was_begun(home):
        return None
    try:
        return _open_stored(home)
    except NewerFormatError:
        raise
    except UserError:
        return None


def _local_recipe(home: str) -> str:
    """Return a local path to the home's stored recipe. A remote recipe is copied to Dagster's folder."""
    uri = storage.join(home, CURRENT)
    if not storage.is_remote(home):
        return uri
    path = storage.join(prepare_dagster_home(home), "recipe.yaml")
    storage.publish_if_changed(path, storage.read_bytes(uri))
    return path
