"""Plan the restoring of the records that a correction keeps against a filter.

A record is restored from the row of its family's measuring stage, so an unreadable record, a record of the
test split and a record that was taken down before it was measured have nothing to be restored from.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.behaviour import load_behaviour
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.corrections.settings import CorrectSettings
from nextscale.jobs.curate.corrections.wanted import WantedRecords, select_rows
from nextscale.jobs.curate.forgotten import REASON as FORGOTTEN
from nextscale.jobs.curate.forgotten import read_signatures
from nextscale.jobs.curate.scores.settings import score_key


def plan_restoring(
    spec: JobSpec[CorrectSettings], catalogue: pa.Table, ids: Collection[int]
) -> list[Unit[Any]]:
    """Return the work units that restore the records with these ids.

    Records that are already kept, are forgotten or are on a block list are skipped.

    Args:
        catalogue: the catalogue of the documents to correct. It has the records' latest rows.
    """
    family, units = spec.asset.partition("/")[0], list[Unit[Any]]()
    if spec.settings.source is None or not ids:
        return units
    latest = {row["source"]: row for row in select_rows(catalogue, ids)}
    settled = {row["sample_id"] for row in latest.values() if row["status"] != "rejected"}
    forgotten = set(read_signatures(spec.forgotten)["sample_id"].to_pylist()) if spec.forgotten else set()
    wanted = set(ids) - settled - forgotten
    wanted -= {row["sample_id"] for row in latest.values() if row["reason"] == FORGOTTEN}
    wanted -= _find_kept_parents(catalogue)
    blocked = _find_blocked(spec, family)
    for folder in spec.inputs[SOURCE_SPECS[family].measuring_stage] if wanted else ():
        records = WantedRecords(folder, spec.settings, wanted, latest, forgotten, blocked)
        planned = load_behaviour(family).plan_restoring(records)
        drop = read_manifest(folder).partition
        units += (Unit[Any](f"restored-{drop}-{unit.name}", unit.payload, unit.size) for unit in planned)
    return units


def _find_kept_parents(catalogue: pa.Table) -> set[int]:
    """Return the ids of the records that are kept as documents with ids of their own, as a long page is."""
    if "parents" not in catalogue.column_names:
        return set()
    return set(map(parse_id, pc.list_flatten(kept_rows(catalogue)["parents"]).to_pylist()))


def _find_blocked(spec: JobSpec[CorrectSettings], family: str) -> set[str]:
    """Return the names of the records that are on a block list, or that could not be compared with one.

    A record's rejection reason does not show this, because it is only the first rule that the record breaks.
    """
    blocked = set[str]()
    for name in spec.settings.block_lists:
        for scores in map(read_catalogue, spec.inputs[score_key(family, name)]):
            is_clear = pc.equal(scores[name], 0).fill_null(False)
            blocked.update(scores.filter(pc.invert(is_clear))["source"].to_pylist())
    return blocked
