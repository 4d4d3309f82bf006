"""A home as the pages see it: the finished outputs of every asset, and whether they are up to date."""

from __future__ import annotations

import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from functools import cached_property

import dagster as dg
from fastapi import HTTPException

from nextscale.assets.execution.sources import restore_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.forgotten import LIST
from nextscale.assets.home.locate import Place, all_places, current_drops
from nextscale.assets.home.project import Project
from nextscale.assets.home.reviews import REVIEWS
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops
from nextscale.assets.planner.plan import StageStatus, State, statuses
from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE, Counts
from nextscale.infra.document import Family
from nextscale.infra.manifest import Manifest, digest
from nextscale.jobs.sources.discover import inventories
from nextscale.jobs.sources.survey.inventory import Summary
from nextscale.pipelines.workspace.comparison import Comparison, compare
from nextscale.pipelines.workspace.home import CURRENT, Workspace, resume

MOST_RECORDS = 2_000_000
"""A page reads only as many drops of a stage as have this many records."""

FEW_OUTPUTS = 150

TRUSTED_SECONDS = 120
"""How long a look at the home lasts without news: other machines write to it without telling our Dagster."""


@dataclass(frozen=True)
class Made:
    """A finished output. It never changes, so whatever is read from it can be kept."""

    folder: str
    content: str
    """Its hash: a folder may be removed and made again."""
    asset: JobAsset = field(compare=False)
    partition: str | None = field(compare=False)
    manifest: Manifest = field(compare=False)

    @cached_property
    def rows(self) -> dict[str, int]:
        """The number of rows in each file, by path."""
        return {file.path: file.rows for file in self.manifest.files}


@dataclass(frozen=True)
class Stage:
    """An asset with its outputs: those of the recipe, or else the last that were made."""

    asset: JobAsset
    statuses: list[StageStatus]
    outputs: dict[str | None, Made]
    """By partition."""

    @property
    def key(self) -> str:
        """The asset's key."""
        return self.asset.key

    @property
    def family(self) -> str | None:
        """The family that it curates, if any."""
        return self.key.partition("/")[0] if self.asset.group.startswith("curation_") else None

    @property
    def has_records(self) -> bool:
        """Whether it has a catalogue of curated records to look at."""
        return self.family is not None and any(CATALOGUE in made.rows for made in self.outputs.values())

    @cached_property
    def state(self) -> State:
        """That of its partitions; stale if they differ."""
        states = Counter(status.state for status in self.statuses)
        if states.keys() == {"fresh", "outdated"}:
            return "outdated"
        return "failed" if states["failed"] else "stale" if len(states) > 1 else next(iter(states), "missing")

    @property
    def is_usable(self) -> bool:
        """Whether a run reuses all its outputs."""
        return self.state in ("fresh", "outdated")

    @cached_property
    def why(self) -> str:
        """Why it is stale or outdated, by the first partition that is."""
        same = (status.why for status in self.statuses if status.state == self.state and status.why)
        return next(same, "some partitions are missing" if self.state == "stale" else "")

    @cached_property
    def counts(self) -> Counts:
        """Of all outputs together."""
        return sum((made.manifest.counts for made in self.outputs.values()), Counts())

    @property
    def is_superseded(self) -> bool:
        """Whether some of its outputs belong to an earlier recipe."""
        return not {made.folder for made in self.outputs.values()} <= {one.folder for one in self.statuses}

    def output(self, partition: str | None) -> Made:
        """One output; an HTTP error if there is none."""
        if (partition or None) not in self.outputs:
            raise HTTPException(404, f"{self.key} has no finished output for this drop.")
        return self.outputs[partition or None]

    def chosen(self, drop: str) -> tuple[Made, ...]:
        """The output of a drop; without one, those of the first drops, up to `MOST_RECORDS`."""
        if drop:
            return (self.output(drop),)
        found: list[Made] = []
        records = 0
        for made in self.outputs.values():
            records += made.manifest.counts.total
            if not found or records <= MOST_RECORDS:
                found.append(made)
        return tuple(found)


@dataclass(frozen=True)
class Snapshot:
    """A home at one moment."""

    project: Project
    drops: Drops
    stages: dict[str, Stage]
    """By key, inputs first."""
    version: str

    def stage(self, key: str) -> Stage:
        """The stage with a key; an HTTP error if the recipe has none."""
        if key not in self.stages:
            raise HTTPException(404, f"The recipe has no asset {key}.")
        return self.stages[key]

    def find(self, key: str, partition: str | None) -> Made | None:
        """An output, if there is one."""
        return self.stages[key].outputs.get(partition) if key in self.stages else None

    @property
    def is_small(self) -> bool:
        """Whether a page can wait for it to be read again."""
        return sum(len(stage.statuses) for stage in self.stages.values()) <= FEW_OUTPUTS

    @cached_property
    def places(self) -> list[Place]:
        """The outputs of the present recipe, for lineage."""
        return all_places(self.project, self.drops)

    @cached_property
    def comparison(self) -> Comparison:
        """The results of the recipe's variants and seeds."""
        return compare(Workspace(self.project.home, self.project.recipe))

    @cached_property
    def comparisons(self) -> dict[tuple[str, ...], Comparison]:
        """Those that pages have shown, by the names of their models."""
        return {}

    @cached_property
    def inventories(self) -> dict[Family, tuple[str, list[Summary]]]:
        """For each family with a source of its own: the table of its files, and a summary for each part."""
        return inventories(self.project.recipe, self.project.home)

    @cached_property
    def forgotten(self) -> frozenset[str]:
        """The ids of forgotten samples."""
        return frozenset(self.project.recipe.forgotten)


class Home:
    """Looks at a home, anew when something has been made or its recipe has changed."""

    def __init__(self, uri: str, instance: dg.DagsterInstance) -> None:
        self.uri, self.instance = uri, instance
        self._lock = threading.Lock()
        self._last: Snapshot | None = None
        self._recipe: list[str] | None = None
        self._made_last: list[int] = []
        self._until, self._renewing = 0.0, threading.Thread()

    def look(self) -> Snapshot:
        """The home as it is now; for a large one, new outputs show a few seconds late.

        Raises:
            UserError: its recipe or a manifest cannot be read.
        """
        uris = [storage.join(self.uri, path) for path in (CURRENT, LIST, REVIEWS)]
        kind = dg.EventRecordsFilter(dg.DagsterEventType.ASSET_MATERIALIZATION)
        with self._lock:
            recipe = [storage.file_info(uri).version for uri in uris if storage.exists(uri)]
            made = [
                one.storage_id for one in self.instance.event_log_storage.get_event_records(kind, limit=1)
            ]
            is_new, last = made != self._made_last, self._last
            if last is None or recipe != self._recipe or (is_new and last.is_small):
                last = self._last = self._read()
            elif (is_new or time.monotonic() > self._until) and not self._renewing.is_alive():
                self._renewing = threading.Thread(target=self._renew, args=(last,), daemon=True)
                self._renewing.start()
            else:
                return last
            self._recipe, self._made_last, self._until = recipe, made, time.monotonic() + TRUSTED_SECONDS
            return last

    def last_look(self) -> Snapshot:
        """The home as the last page showed it: enough for that page's many pictures."""
        return self._last or self.look()

    def distrust(self) -> None:
        """Make the next look a new one."""
        self._recipe = None

    def _renew(self, old: Snapshot) -> None:
        try:
            new = self._read()
        except Exception:
            self.distrust()  # so that the next page meets the error, and shows it
            return
        with self._lock:
            if self._last is old:
                self._last = new

    def _read(self) -> Snapshot:
        project = resume(self.uri).project()
        restore_drops(project, self.instance)
        stages = {asset.key: Stage(asset, [], {}) for asset in job_assets(project.recipe)}
        found = statuses(project, self.instance)
        for status in found:
            stage = stages[status.asset]
            stage.statuses.append(status)
            if made := self._made(project, stage.asset, status):
                stage.outputs[status.partition] = made
        version = digest([(status.folder, status.state, status.why) for status in found])[:16]
        return Snapshot(project, current_drops(self.instance), stages, version)

    def _made(self, project: Project, asset: JobAsset, status: StageStatus) -> Made | None:
        for folder in filter(None, (status.folder, status.earlier)):
            if manifest := project.find_manifest(folder):
                return Made(folder, manifest.hash, asset, status.partition, manifest)
        return None
