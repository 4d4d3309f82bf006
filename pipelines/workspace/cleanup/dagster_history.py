"""Delete the Dagster runs of removed outputs, whose events embed megabytes of previews."""

from __future__ import annotations

import sqlite3
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, suppress
from pathlib import Path

import dagster as dg

from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.project import Project
from nextscale.infra.files import storage
from nextscale.infra.files.sqlite_reading import SIDE_FILES
from nextscale.jobs.common.fingerprints.pins import ORIGINS

_TRIMMING_TAG = "nextscale/trimming"
"""The tag of a run that is being deleted. After a kill, the run may have no events left to identify it."""

_EVENTS_PER_QUERY = 32


def trim_history(project: Project, instance: dg.DagsterInstance) -> int:
    """Delete the successful runs whose outputs have all been removed, with their events and logs.

    A run stays if a sensor started it, or if it has the latest materialisation of a partition. After a
    kill, another call finishes the work.

    Returns:
        The bytes freed in the instance's folder. A database server reclaims its space by itself.
    """
    root, mark = Path(instance.root_directory), {_TRIMMING_TAG: project.namespace.name("runs")}
    before = _measure_folder(root)
    for run_id, removed in Counter(_iter_runs_of_removed(project, instance)).items():
        run = instance.get_run_by_id(run_id)
        # A sensor finds the work that it has already requested by the keys of its runs.
        if not run or not run.is_success or "dagster/run_key" in run.tags:
            continue
        if removed == len(instance.all_logs(run_id, of_type=dg.DagsterEventType.ASSET_MATERIALIZATION)):
            instance.add_run_tags(run_id, mark)
    for run in instance.get_runs(dg.RunsFilter(tags=mark)):
        instance.compute_log_manager.delete_logs(prefix=[run.run_id])
        instance.event_log_storage.delete_events(run.run_id)
        for suffix in (*SIDE_FILES, ""):  # Dagster would leave the run's own database at its full size.
            (root / f"history/runs/{run.run_id}.db{suffix}").unlink(missing_ok=True)
        instance.run_storage.delete_run(run.run_id)
    for file in filter(Path.exists, (root / "history/runs.db", root / "history/runs/index.db")):
        _vacuum(file)
    return max(0, before - _measure_folder(root))


def _iter_runs_of_removed(project: Project, instance: dg.DagsterInstance) -> Iterator[str]:
    """Yield the run id of each superseded materialisation of an output that this home no longer has.

    The home's provenance records identify its outputs, because the paths in events do not survive a move.
    """
    origins = storage.join(project.home, ORIGINS)
    folders: dict[str, list[str]] = {}
    for file in storage.list_files(origins):
        folder = project.home + file.uri.removeprefix(origins).removesuffix(".json")
        folders.setdefault(folder.rpartition("/")[2], []).append(folder)
    for key in (one for one in instance.get_asset_keys() if one.has_prefix(list(project.namespace.prefix))):
        for run_id, event in _iter_superseded(instance, key):
            name = event.metadata.get("fingerprint")
            own = folders.get(str(name.value), []) if name else []
            if own and not any(map(storage.is_there, own)):
                origin = find_origin(project, own[0])
                if origin and project.namespace.key(origin.asset) == key:
                    yield run_id


def _iter_superseded(
    instance: dg.DagsterInstance, key: dg.AssetKey
) -> Iterator[tuple[str, dg.AssetMaterialization]]:
    """Yield an asset's materialisations with their run ids, except for the latest of each partition."""
    seen, cursor, has_more = set[str | None](), None, True
    while has_more:
        records, cursor, has_more = instance.fetch_materializations(key, _EVENTS_PER_QUERY, cursor)
        for record in records:
            if record.partition_key in seen and record.asset_materialization:
                yield record.run_id, record.asset_materialization
            seen.add(record.partition_key)


def _vacuum(file: Path) -> None:
    """Shrink an SQLite file. If it is locked or the disk is full, a later call does so."""
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(file, isolation_level=None)) as database:
        if database.execute("pragma freelist_count").fetchone()[0]:
            database.executescript("vacuum; pragma wal_checkpoint(truncate)")


def _measure_folder(folder: Path) -> int:
    total = 0
    for file in filter(Path.is_file, folder.rglob("*")):
        with suppress(FileNotFoundError):  # SQLite's side files come and go while the web UI is open.
            total += file.stat().st_size
    return total
