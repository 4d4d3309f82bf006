"""Read a home for the web UI, as a cached snapshot of every asset's outputs and their states."""

from __future__ import annotations

import threading
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import cached_property

import dagster as dg
from fastapi import HTTPException

from nextscale.assets.execution.sources import restore_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import hash_applied_corrections
from nextscale.assets.home.forgotten import LIST
from nextscale.assets.home.history.stored import OutputCache
from nextscale.assets.home.locate import Place, all_places, current_drops
from nextscale.assets.home.project import Project
from nextscale.assets.home.reviews import REVIEWS
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops
from nextscale.assets.planner.asset_state import combine_statuses
from nextscale.assets.planner.plan import StageStatus, statuses
from nextscale.assets.planner.status import State
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.document import Family
from nextscale.infra.outputs.manifest import Manifest, digest
from nextscale.jobs.common.fingerprints.pins import apply_pins
from nextscale.jobs.discovery.discover import inventories
from nextscale.jobs.ingest.sources.survey.inventory import Summary
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.pipelines.workspace.data.dataset import Dataset, DatasetCounts, find_datasets
from nextscale.pipelines.workspace.home import CURRENT, Workspace, resume
from nextscale.pipelines.workspace.models.comparison import Comparison, compare

MOST_RECORDS = 2_000_000
"""The maximum number of records that a page reads from a stage. Drops beyond this limit are left out."""

FEW_OUTPUTS = 150


TRUSTED_SECONDS = 120
"""The number of seconds after which a snapshot is refreshed even though Dagster reports no change.

Other machines can write to the home without notifying this Dagster instance.
"""


@dataclass(frozen=True)
class Made:
    """A finished output with its manifest. It is immutable, so it serves as a cache key for its contents."""

    folder: str
    content: str
    """The hash of the output's manifest, which tells versions apart if the folder is removed and rebuilt."""
    asset: JobAsset = field(compare=False)
    partition: str | None = field(compare=False)
    manifest: Manifest = field(compare=False)
    model: str = field(default="", compare=False)
    """The name of the model as whose data the output is shown, or "" for the current data."""
    details: tuple[Made, ...] = ()
    """The earlier outputs with the scores and the rejected records that this output's catalogue lacks."""

    @property
    def has_further_texts(self) -> bool:
        """Whether the output's documents may have texts that its catalogue lacks."""
        if not self.asset.tokens:
            return False
        spec = SPECS[self.asset.key.partition("/")[0]]
        return spec.texts.in_catalogue != "all" or spec.names_only_stage is not None

    @cached_property
    def rows(self) -> dict[str, int]:
        """The number of rows in each of the output's files, by path."""
        return {file.path: file.rows for file in self.manifest.files}


@dataclass(frozen=True)
class Stage:
    """An asset with its statuses and finished outputs, as the web UI shows it.

    Where the current recipe has no output yet, the most recent output of an earlier recipe stands in.
    """

    asset: JobAsset
    statuses: list[StageStatus]
    outputs: dict[str | None, Made]
    """The asset's finished outputs by partition key, which is None for an unpartitioned asset."""

    @property
    def key(self) -> str:
        """The asset's key, such as `t2i/filtered`."""
        return self.asset.key

    @property
    def family(self) -> str | None:
        """The data family that the asset curates, such as `t2i`, or None if it is not a curation stage."""
        return self.key.partition("/")[0] if self.asset.group.startswith("curation_") else None

    @property
    def has_records(self) -> bool:
        """Whether the asset is a curation stage with a catalogue of records to browse."""
        return self.family is not None and any(CATALOGUE in made.rows for made in self.outputs.values())

    @cached_property
    def state(self) -> State:
        """The combined state of the asset's partitions."""
        return combine_statuses(self.statuses).state

    @property
    def is_usable(self) -> bool:
        """Whether a run would reuse all of the asset's outputs, because they are fresh or merely outdated."""
        return self.state in ("fresh", "outdated")

    @cached_property
    def why(self) -> str:
        """The reason why the asset is stale or outdated."""
        return combine_statuses(self.statuses).why

    @cached_property
    def counts(self) -> Counts:
        """The record counts, summed over all of the asset's outputs."""
        return sum((made.manifest.counts for made in self.outputs.values()), Counts())

    @property
    def is_superseded(self) -> bool:
        """Whether any of the outputs shown belongs to an earlier recipe."""
        return not {made.folder for made in self.outputs.values()} <= {one.folder for one in self.statuses}

    def output(self, partition: str | None) -> Made:
        """Return the finished output of a partition, or raise HTTP 404 if there is none."""
        if (partition or None) not in self.outputs:
            raise HTTPException(404, f"{self.key} has no finished output for this drop.")
        return self.outputs[partition or None]

    def chosen(self, drop: str) -> tuple[Made, ...]:
        """Return the outputs that a page should read: the output of `drop`, or those of the first drops.

        If `drop` is "", outputs are taken in order until they would exceed `MOST_RECORDS` records. The first
        output is always included.
        """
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
    """The state of a home at one moment: its project, its drops, and every asset with its outputs."""

    project: Project
    drops: Drops
    stages: dict[str, Stage]
    """Every asset of the recipe with its outputs, by asset key and upstream first."""
    version: str
    output_cache: OutputCache = field(default_factory=OutputCache)
    """The cache of earlier recipes' outputs, which all snapshots of a home share."""

    def __post_init__(self) -> None:
        """Give `details` to each output whose catalogue only names its records, unless they are too many."""
        for stage in self.stages.values():
            named = self.stages.get(stage.asset.corrects or stage.key)
            if named and stage.family and named.key == SPECS[stage.family].names_only_stage:
                inputs = [self.stages[key] for key in named.asset.inputs if key in self.stages]
                details = tuple(made for one in inputs for made in one.outputs.values())
                if sum(made.rows.get(CATALOGUE, 0) for made in details) <= MOST_RECORDS:
                    for drop, made in stage.outputs.items():
                        stage.outputs[drop] = replace(made, details=details)

    def stage(self, key: str) -> Stage:
        """Return the stage with an asset key, or raise HTTP 404 if the recipe has no such asset."""
        if key not in self.stages:
            raise HTTPException(404, f"The recipe has no asset {key}.")
        return self.stages[key]

    def find(self, key: str, partition: str | None) -> Made | None:
        """Return the finished output of an asset and partition, or None if there is none."""
        return self.stages[key].outputs.get(partition) if key in self.stages else None

    @property
    def is_small(self) -> bool:
        """Whether the home has so few outputs that a request can wait for a new snapshot."""
        return sum(len(stage.statuses) for stage in self.stages.values()) <= FEW_OUTPUTS

    @cached_property
    def places(self) -> list[Place]:
        """The locations of the current recipe's outputs, which lineage and model lookups need."""
        return all_places(self.project, self.drops)

    @cached_property
    def comparison(self) -> Comparison:
        """The comparison of the results of the recipe's variants and seeds."""
        return compare(Workspace(self.project.home, self.project.recipe), with_curves=False)

    @cached_property
    def comparisons(self) -> dict[tuple[str, ...], Comparison]:
        """A cache of the model comparisons that the UI has shown, keyed by the names of the models."""
        return {}

    @cached_property
    def model_snapshots(self) -> dict[str, Snapshot]:
        """A cache of the snapshots that show the curated data as a model read it, by the model's name."""
        return {}

    @cached_property
    def datasets(self) -> dict[str, Dataset]:
        """The dataset of each curated family."""
        return find_datasets(one.asset for one in self.stages.values())

    @cached_property
    def dataset_counts(self) -> dict[str, DatasetCounts]:
        """The counts of each family's dataset, if any of its stages has an output."""
        counts = {key: one.counts for key, one in self.stages.items() if one.outputs}
        unfinished = {one.asset for stage in self.stages.values() for one in stage.statuses if not one.counts}
        found = {family: one.count(counts, unfinished) for family, one in self.datasets.items()}
        return {family: one for family, one in found.items() if one}

    def document_stages(self) -> list[Stage]:
        """Return the built stages that hold the final documents of all families."""
        built = {key for key, one in self.stages.items() if one.has_records}
        return [self.stages[key] for one in self.datasets.values() for key in one.find_built(built)]

    @cached_property
    def opening_stages(self) -> dict[str, Stage]:
        """The stage on which each family opens: that of its final documents, or else its latest records."""
        latest = {one.family: one for one in self.stages.values() if one.family and one.has_records}
        # Of a family's two assets with documents, the first one counts, unless it is empty.
        documents = sorted(self.document_stages(), key=lambda one: not one.counts.kept)
        return latest | {str(one.family): one for one in reversed(documents)}

    @cached_property
    def inventories(self) -> dict[Family, tuple[str, list[Summary]]]:
        """Summaries of the source files that were used or skipped, for each family with its own source.

        Each value has the inventory's URI, and one summary for each part of the source.
        """
        return inventories(self.project.recipe, self.project.home)

    @cached_property
    def source_sizes(self) -> dict[Family, Records]:
        """The estimated size of each source that can be surveyed, in the form of the recipe's `expected`."""
        from nextscale.jobs.plan.estimate.sources import survey

        recipe = apply_pins(self.project.home, self.project.recipe)
        sizes = dict(recipe.expected)
        for family in recipe.sources.given():
            with suppress(UserError):
                sizes[family] = survey(recipe, family, self.project.home)
        return sizes

    @cached_property
    def forgotten(self) -> frozenset[str]:
        """The ids of the samples on the home's forget list."""
        return frozenset(self.project.recipe.forgotten)


class SnapshotCache:
    """A cache of a home's latest snapshot, refreshed when an output is built or the recipe changes."""

    def __init__(self, uri: str, instance: dg.DagsterInstance) -> None:
        self.uri, self.instance = uri, instance
        self._lock = threading.Lock()
        self._last: Snapshot | None = None
        self._recipe: list[str] | None = None
        self._made_last: list[int] = []
        self._output_cache = OutputCache()
        self._until, self._renewing = 0.0, threading.Thread()

    def look(self) -> Snapshot:
        """Return a current snapshot of the home.

        A large home is refreshed in the background, so its new outputs appear a few seconds late.

        Raises:
            UserError: the home's recipe or a manifest cannot be read.
        """
        uris = [storage.join(self.uri, path) for path in (CURRENT, LIST, REVIEWS)]
        kind = dg.EventRecordsFilter(dg.DagsterEventType.ASSET_MATERIALIZATION)
        with self._lock:
            recipe = [storage.file_info(uri).version for uri in uris if storage.exists(uri)]
            recipe += hash_applied_corrections(self.uri).values()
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
        """Return the cached snapshot, for a page's many image requests. Only a takedown renews it."""
        uri = storage.join(self.uri, LIST)
        has_takedown = storage.exists(uri) and storage.file_info(uri).version not in (self._recipe or ())
        return self.look() if has_takedown or self._last is None else self._last

    def distrust(self) -> None:
        """Invalidate the cached snapshot, so that the next request for a current one reads the home again."""
        self._recipe = None

    def _renew(self, old: Snapshot) -> None:
        try:
            new = self._read()
        except Exception:
            self.distrust()  # The next request then hits the same error, and shows it.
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
        return Snapshot(project, current_drops(self.instance), stages, version, self._output_cache)

    def _made(self, project: Project, asset: JobAsset, status: StageStatus) -> Made | None:
        for folder in filter(None, (status.folder, status.earlier)):
            if manifest := project.find_manifest(folder):
                return Made(folder, manifest.hash, asset, status.partition, manifest)
        return None
