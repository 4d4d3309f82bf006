"""This module reads a project's drops and the latest materialisation of each output from Dagster's history.

`nextscale status` reads the home's SQLite files directly, because Dagster's public API (`InstanceRecords`) is
slow. With one drop, the API costs over 2 s of CPU time, imports included. With a thousand drops of ten
outputs each, it costs about 10 s, where SQL needs 0.5 s. Dagster's version is pinned, and a test compares the
two methods.
"""

from __future__ import annotations

import json
import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Protocol

from nextscale.assets.home.locate import (
    Place,
    _sort_drops,
    find_drops,
    iterate_materializations,
    latest,
    latest_by_partition,
)
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import FAMILIES, Drops
from nextscale.infra.config.settings import default_history
from nextscale.infra.files.sqlite_reading import connect_for_reading

if TYPE_CHECKING:
    import dagster as dg

CHECKS_TAG = "nextscale/checks"
"""The materialisation tag that says whether the output's blocking checks `passed` or `failed`."""

TRIAL_TAG = "nextscale/trial"
"""The tag of a materialisation by a trial, which runs with other settings than the home's recipe."""

_FINGERPRINT = "fingerprint"

_LATEST = """
SELECT asset_key, partition, event FROM event_logs WHERE id IN (
    SELECT max(id) FROM event_logs WHERE dagster_event_type = 'ASSET_MATERIALIZATION'
    GROUP BY asset_key, partition
) ORDER BY id
"""

_NEWEST_FIRST = """
SELECT event FROM event_logs
WHERE asset_key = ? AND dagster_event_type = 'ASSET_MATERIALIZATION' AND partition IS ? ORDER BY id DESC
"""


@dataclass(frozen=True)
class MaterializationRecord:
    """The partition, tags and fingerprint of a Dagster materialisation, without its images and metrics."""

    partition: str | None
    tags: Mapping[str, str]
    fingerprint: str | None

    @property
    def is_trial(self) -> bool:
        """Whether a trial has recorded this materialisation."""
        return TRIAL_TAG in self.tags


class Records(Protocol):
    """An interface for reading a project's drops and materialisations from Dagster's history.

    Its methods take asset keys without the project's prefix.
    """

    def drops(self) -> Drops:
        """Return the ordered drops that the last discovery found for each family."""

    def latest(self, asset: str, partition: str | None) -> MaterializationRecord | None:
        """Return the latest materialisation of a partition, or of the asset if `partition` is None."""

    def latest_by_partition(self, asset: str) -> Iterable[MaterializationRecord]:
        """Return the latest materialisation of each partition of an asset."""

    def look_past_trials(self, asset: str, partition: str | None) -> Iterable[MaterializationRecord]:
        """Return an output's materialisations, from the latest back to the first that is not a trial's."""


class InstanceRecords:
    """An implementation of `Records` that queries a Dagster instance on every call."""

    def __init__(self, project: Project, instance: dg.DagsterInstance) -> None:
        self._project, self._namespace, self._instance = project, project.namespace, instance

    def drops(self) -> Drops:
        """Return each family's ordered drops, from the pinned listings or else from the last discovery."""
        return find_drops(self._project, self._instance)

    def latest(self, asset: str, partition: str | None) -> MaterializationRecord | None:
        """Return the latest materialisation of a partition, or of the asset if `partition` is None."""
        event = latest(self._instance, self._namespace.key(asset), partition)
        return _record_from_event(event) if event else None

    def latest_by_partition(self, asset: str) -> Iterable[MaterializationRecord]:
        """Return the latest materialisation of each partition of an asset."""
        return map(_record_from_event, latest_by_partition(self._instance, self._namespace.key(asset)))

    def look_past_trials(self, asset: str, partition: str | None) -> Iterable[MaterializationRecord]:
        """Return an output's materialisations, from the latest back to the first that is not a trial's."""
        events = iterate_materializations(self._instance, self._namespace.key(asset), partition)
        return _stop_after_trials(map(_record_from_event, events))


def _stop_after_trials(records: Iterable[MaterializationRecord]) -> Iterator[MaterializationRecord]:
    for record in records:
        yield record
        if not record.is_trial:
            return


def _record_from_event(event: dg.AssetMaterialization) -> MaterializationRecord:
    name = event.metadata.get(_FINGERPRINT)
    return MaterializationRecord(event.partition, event.tags or {}, str(name.value) if name else None)


@dataclass(frozen=True)
class _FileRecords:
    """An implementation of `Records` that holds a snapshot of Dagster's SQLite files."""

    _drops: Drops
    _made: Mapping[str, Mapping[str | None, MaterializationRecord]]
    """The latest materialisations by asset key and partition, ordered from oldest to newest."""
    _trials: Mapping[tuple[str, str | None], list[MaterializationRecord]]
    """The result of `look_past_trials` for each output whose latest materialisation is a trial's."""

    def drops(self) -> Drops:
        return self._drops

    def latest(self, asset: str, partition: str | None) -> MaterializationRecord | None:
        made = self._made.get(asset, {})
        return made.get(partition) if partition else next(reversed([*made.values()]), None)

    def latest_by_partition(self, asset: str) -> Iterable[MaterializationRecord]:
        return [one for one in self._made.get(asset, {}).values() if one.partition]

    def look_past_trials(self, asset: str, partition: str | None) -> Iterable[MaterializationRecord]:
        return self._trials.get((asset, partition)) or filter(None, [self.latest(asset, partition)])


def read_records(project: Project) -> Records | None:
    """Read a project's Dagster history directly from the SQLite files in its home.

    Returns:
        The records, or None if only Dagster can provide them. That is the case if the files do not exist yet,
        are stored elsewhere or cannot be read, or if an asset was wiped.
    """
    if (folder := default_history(project.home)) is None:
        return None
    made: dict[str, dict[str | None, MaterializationRecord]] = defaultdict(dict)
    trials = {}
    try:
        with closing(connect_for_reading(folder / "runs/index.db")) as events:
            if events.execute("SELECT 1 FROM asset_keys WHERE wipe_timestamp IS NOT NULL").fetchone():
                return None
            known = events.execute("SELECT partitions_def_name, partition FROM dynamic_partitions").fetchall()
            for key, partition, event in events.execute(_LATEST):
                asset = "/".join(json.loads(key))
                record = made[asset][partition] = _record_from_json(partition, json.loads(event))
                if record.is_trial:
                    rows = events.execute(_NEWEST_FIRST, (key, partition))
                    records = (_record_from_json(partition, json.loads(row)) for (row,) in rows)
                    trials[asset, partition] = list(_stop_after_trials(records))
    except sqlite3.Error:
        return None
    names = {family: project.namespace.drops(family) for family in FAMILIES}
    drops = {family: _sort_drops(drop for name, drop in known if name == names[family]) for family in names}
    return _FileRecords(drops, made, trials)


def is_last_built_by_trial(records: Records, asset: str) -> bool:
    """Return whether the latest materialisation of an asset, or of any of its partitions, is a trial's."""
    return any(
        one and one.is_trial for one in (records.latest(asset, None), *records.latest_by_partition(asset))
    )


def is_exempt_from_checks(place: Place, last: MaterializationRecord | None) -> bool:
    """Return whether a finished output is adopted, and no check failed at its `last` materialisation."""
    tags = last.tags if last else {}
    return place.is_adopted and (tags.get("dagster/data_version"), tags.get(CHECKS_TAG)) != (
        place.content,
        "failed",
    )


def drops_of_home(project: Project, known: Drops) -> Drops:
    """Return each family's drops from the listings in the home, which do not depend on a Dagster instance.

    A family without listings gets the drops in `known`, which come from Dagster, or else the drops of its
    adopted outputs.
    """
    given, adopted = project.recipe.sources.given(), project.adopted.files if project.adopted else {}
    found = {}
    for family in given:
        listed = project.find_listings(family)
        found[family] = _sort_drops(listed or known[family] or adopted.get(family, ()))
    return {**known, **found}


def _record_from_json(partition: str | None, event: dict[str, Any]) -> MaterializationRecord:
    made = event["dagster_event"]["event_specific_data"]["materialization"]
    names = [one["entry_data"] for one in made["metadata_entries"] if one["label"] == _FINGERPRINT]
    return MaterializationRecord(partition, made.get("tags") or {}, names[0].get("text") if names else None)
