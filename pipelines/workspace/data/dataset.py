"""Say what a family's dataset is now: the assets with its final documents, and the counts of its records.

The command line, the Python API and the web UI all ask this module, so they agree. It imports neither
Dagster nor torch, and reads no catalogue: all counts come from the outputs' manifests.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property

from nextscale.assets.curate.corrections import select_final
from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.status import StageStatus
from nextscale.assets.stage_result import StageResult
from nextscale.infra.families import BASE_FAMILY, SPECS
from nextscale.infra.family_spec import FamilySpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.tally import Tally
from nextscale.pipelines.workspace.data.flows import Flow, find_flows
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder


@dataclass(frozen=True)
class DatasetCounts:
    """The outcome of a family's records: `total` = `kept` + `rejected` + `errored` + `pending`."""

    assets: list[str]
    """The keys of the assets that hold the kept records, or will hold them once they are built."""
    is_built: bool
    """Whether those assets are built for the current settings and corrections.

    Otherwise the counts are those of the latest outputs, up to the last stage that has an output.
    """
    total: int
    kept: int
    rejected: int
    """The number of records that a filter, a correction or a takedown has left out, without `restored`."""
    errored: int
    pending: int
    """The number of records that a stage has kept, and that the next stage has not processed yet."""
    restored: int
    """The number of the kept records that a filter had rejected, and that a correction has kept."""

    def describe(self) -> str:
        """Return the counts in words, as in `40 kept (17 by a correction), 2 rejected, 0 errored`."""
        restored = f" ({self.restored:,} by a correction)" * bool(self.restored)
        pending = f", {self.pending:,} pending" * bool(self.pending)
        return f"{self.kept:,} kept{restored}, {self.rejected:,} rejected, {self.errored:,} errored{pending}"


@dataclass(frozen=True)
class Dataset:
    """The curated data of one family, as training and exports read it."""

    family: str
    stages: tuple[JobAsset, ...]
    """All of the family's curation stages, upstream first."""

    @property
    def spec(self) -> FamilySpec:
        """The family's properties, such as its title and its description."""
        return SPECS[self.family]

    @cached_property
    def assets(self) -> list[JobAsset]:
        """The assets with the final documents. A correcting stage replaces the stage that it corrects.

        A family has two such assets if it has both a source and generated documents. The source's is first.
        """
        return [one for one in reversed(select_final(self.stages)) if one.tokens]

    @property
    def keys(self) -> list[str]:
        """The keys of the assets with the final documents."""
        return [one.key for one in self.assets]

    @cached_property
    def flows(self) -> list[Flow]:
        """The dataset's flows, which are the chains of stages that count one kind of record (see `flows.py`).

        If curation turns a source's records into others, such as images into pairs, only the pairs count.
        """
        flows = find_flows(self.stages)
        return flows[max(0, sum(one.origin == "source" for one in flows) - 1) :]

    def find_built(self, built: Container[str]) -> list[str]:
        """Return the keys of the `built` assets that hold the documents now.

        Until a correcting stage is built, the stage that it corrects stands in for it.
        """
        choices = ((key for key in (one.key, one.corrects) if key and key in built) for one in self.assets)
        return [key for keys in choices if (key := next(keys, None))]

    def tally(self, counts: Mapping[str, Counts]) -> Tally | None:
        """Add up the dataset's flows, with their rejection reasons, or return None if no stage has counts.

        Args:
            counts: the counts of each stage that has finished outputs, summed over them, by asset key.
        """
        found = [(flow, reached[1]) for flow in self.flows if (reached := flow.tally(counts))]
        return _add_flows(found) if found else None

    def count(self, counts: Mapping[str, Counts], unfinished: Collection[str] = ()) -> DatasetCounts | None:
        """Count the dataset's records, or return None if no stage has counts.

        Args:
            counts: the counts of each stage's latest outputs, as for `tally`.
            unfinished: the keys of the assets that lack an output for the current recipe.
        """
        if (tally := self.tally(counts)) is None:
            return None
        reached = {found[0] for flow in self.flows if (found := flow.tally(counts))}
        total, rejected = subtract_restored(tally)
        return DatasetCounts(
            assets=self.keys,
            is_built=reached.difference(unfinished).issuperset(self.keys),
            total=total,
            kept=tally.kept,
            rejected=rejected + tally.forgotten,
            errored=tally.errored,
            pending=tally.pending,
            restored=tally.restored,
        )


def find_datasets(assets: Iterable[JobAsset]) -> dict[str, Dataset]:
    """Return the dataset of each curated family, given all of a recipe's assets, upstream first."""
    stages = defaultdict[str, list[JobAsset]](list)
    for asset in assets:
        if asset.group.startswith("curation_"):
            stages[asset.key.partition("/")[0]].append(asset)
    return {family: Dataset(family, tuple(own)) for family, own in stages.items()}


def find_final_key(assets: Iterable[JobAsset], key: str) -> str:
    """Return the key of the stage that corrects an asset's documents, or the asset's own key if none does."""
    return next((one.key for one in assets if one.corrects == key), key)


def sum_counts(outputs: Iterable[StageStatus | StageResult]) -> dict[str, Counts]:
    """Add up the counts of the finished outputs, by asset key."""
    counts: dict[str, Counts] = {}
    for one in outputs:
        if one.counts is not None:
            counts[one.asset] = counts.get(one.asset, Counts()) + one.counts
    return counts


def count_datasets(project: Project, statuses: Iterable[StageStatus]) -> dict[str, DatasetCounts]:
    """Count the records of each family that has a finished output. A placeholder source is no dataset.

    As in the web UI, the latest output of an earlier recipe stands in for an output that is not finished.
    """
    datasets = find_datasets(job_assets(project.recipe))
    if has_placeholder(project.recipe):
        datasets.pop(BASE_FAMILY, None)
    keys = {stage.key for one in datasets.values() for stage in one.stages}
    own = [one for one in statuses if one.asset in keys]
    counts = sum_counts(_use_latest_counts(project, one) for one in own)
    unfinished = {one.asset for one in own if one.counts is None}
    return {family: found for family, one in datasets.items() if (found := one.count(counts, unfinished))}


def _use_latest_counts(project: Project, status: StageStatus) -> StageStatus:
    """Give the status of an unfinished output the counts of its partition's most recent finished output."""
    folders = (status.folder, status.earlier) if status.counts is None else ()
    manifest = next(filter(None, (project.find_manifest(one) for one in folders if one)), None)
    return replace(status, counts=manifest.counts) if manifest else status


def subtract_restored(tally: Tally) -> tuple[int, int]:
    """Return a tally's total, and the number of its rejected records that no correction has kept.

    The pieces of a restored web page were never counted as rejected, so restoring them adds to the total.
    """
    rejected = sum(tally.rejected.values()) - tally.restored
    return tally.total - min(0, rejected), max(0, rejected)


def _add_flows(flows: Sequence[tuple[Flow, Tally]]) -> Tally:
    """Add up a family's flows. A flow that mixes the records of the others adds nothing to the total."""
    parts = [tally for flow, tally in flows if flow.origin != "combined"]
    offered = sum(one.kept for one in parts)
    # A combined flow with more records than it was offered is left from earlier data.
    combined = [tally for flow, tally in flows if flow.origin == "combined" and tally.total <= offered]
    every = [*parts, *combined]
    unread = offered - sum(one.total for one in combined) if combined else 0
    return Tally(
        total=sum(one.total for one in parts),
        kept=sum(one.kept for one in combined or parts),
        rejected=dict(sum((Counter(one.rejected) for one in every), Counter[str]()).most_common()),
        errored=sum(one.errored for one in every),
        forgotten=sum(one.forgotten for one in every),
        pending=sum(one.pending for one in every) + unread,
        restored=sum(one.restored for one in every),
    )
