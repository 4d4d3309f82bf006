"""Erase the data of forgotten (taken down) records from a home's outputs and from Dagster's history."""

from __future__ import annotations

import sqlite3
from collections.abc import Collection
from contextlib import closing
from pathlib import Path

import dagster as dg

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.frozen_outputs import unfreeze
from nextscale.assets.home.images.moving import compact_images, lock_images
from nextscale.assets.lineage.purge import purge
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.pipelines.workspace.cleanup.disk_usage import remove_outputs, require_idle
from nextscale.pipelines.workspace.data.embeddings import CACHE as SEARCH_CACHE
from nextscale.pipelines.workspace.home import Workspace


def purge_home(workspace: Workspace, instance: dg.DagsterInstance) -> list[str]:
    """Erase the data of every record on the home's forget list, and return the changed output folders."""
    ids = set(map(parse_id, read_forgotten(workspace.home)))
    with lock_images(workspace.home):
        require_idle(workspace)  # A run may have started while the user was asked to confirm.
        touched, incomplete = purge(workspace.home, [one.place for one in workspace.stored()], ids)
        unfreeze(workspace.home, {place.fingerprint for place in touched})
        # The recipe would keep using these incomplete outputs.
        current = [place.folder for place in reversed(workspace.places()) if place.folder in incomplete]
        remove_outputs(workspace.home, current)
        compact_images(workspace.home, min_used=1)
    storage.remove(storage.join(workspace.home, SEARCH_CACHE))  # It has contact sheets of the images.
    _forget_runs(instance, {workspace.project().namespace.key(place.asset.key) for place in touched})
    return [place.folder for place in touched]


def _forget_runs(instance: dg.DagsterInstance, keys: Collection[dg.AssetKey]) -> None:
    """Delete the Dagster runs and events of the given assets, whose logs embed previews of the images."""
    for run in instance.get_runs():
        if not run.asset_selection or not run.asset_selection.isdisjoint(keys):
            instance.delete_run(run.run_id)
    instance.wipe_assets(list(keys))
    for file in Path(instance.root_directory, "history").rglob("*.db"):
        with closing(sqlite3.connect(file, isolation_level=None)) as database:
            # Without a vacuum, deleted rows stay in the file.
            database.executescript("vacuum; pragma wal_checkpoint(truncate)")
