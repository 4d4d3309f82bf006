"""This module stores what building each output took on this machine, for `nextscale plan`.

A measurement is a small JSON file in the home's Dagster folder, which is local to one machine. It is no part
of an output, whose bytes must not depend on timing, and deleting it changes only the estimates.
"""

from __future__ import annotations

import heapq
import os
from contextlib import suppress
from pathlib import Path
from typing import Annotated, Literal

import pyarrow.compute as pc
from pydantic import BaseModel, Field, ValidationError

from nextscale.assets.home.earlier_outputs import list_other_outputs
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.families import families_with_records
from nextscale.infra.files import storage
from nextscale.infra.hardware.machines import describe_hardware
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import Manifest, open_table
from nextscale.infra.system.metering import Meter
from nextscale.jobs.recipe import Recipe

MAX_READ = 64
"""The number of an asset's newest measurements that are read."""

_MAX_FILE_BYTES = 1 << 14

_Amount = Annotated[float, Field(ge=0, le=1e18)]


class Measurement(BaseModel, frozen=True):
    """The records, bytes and times of one output's first build. `Meter` describes the times."""

    format: Literal[1] = 1
    hardware: str
    code_version: str
    """The hash of the asset's version and settings."""
    partition: str | None
    records: _Amount
    """The number of records that the job read."""
    kept: _Amount
    sizes: dict[str, _Amount] = {}
    """The records' means, by the keys of the recipe's `expected`. Only a family's first stage has them."""
    is_partial: bool = False
    """Whether the job resumed or reused results, so that the times and bytes cover only some records."""
    bytes: _Amount
    seconds: _Amount
    """The wall-clock time."""
    serial_seconds: _Amount
    driver_seconds: _Amount
    worker_seconds: _Amount
    warm_up_seconds: _Amount
    gpu_seconds: _Amount
    cold_workers: _Amount

    @property
    def core_seconds(self) -> float:
        """The CPU time of the driver and all workers."""
        return self.driver_seconds + self.worker_seconds + self.warm_up_seconds


def store_measurement(
    place: Place, project: Project, manifest: Manifest, meter: Meter, seconds: float
) -> None:
    """Store the measurement of an output that has just been built. A failure to do so is ignored.

    Only a partition's first build is timed, because later ones profit from caches. A later build with the
    same settings only updates the fraction of the records that is kept.
    """
    asset = place.asset
    with suppress(OSError, UserError, ValidationError):
        folders = (
            one for key in asset.records_from or asset.inputs[:1] for one in place.upstream.get(key, ())
        )
        is_first = asset.inputs[0].startswith("raw/") if asset.inputs else False
        inputs = filter(None, map(project.find_manifest, folders))
        # A listing does not count the records inside archives. The job does, except for videos.
        unlisted = 0 if is_first and asset.family in families_with_records("video") else manifest.counts.total
        measurement = Measurement(
            hardware=describe_hardware(),
            code_version=asset.code_version(project.recipe),
            partition=place.partition,
            records=sum(one.counts.kept for one in inputs) or unlisted,
            kept=manifest.counts.kept,
            sizes=_read_mean_sizes(place.folder) if is_first else {},
            is_partial=meter.is_partial,
            bytes=sum(file.bytes for file in storage.list_files(place.folder)),
            seconds=seconds,
            cold_workers=meter.cold_workers,
            **{name: value for name, value in vars(meter).items() if name.endswith("_seconds")},
        )
        path = _locate(project.home, asset) / f"{Path(place.folder).parent.name}.json"
        if list_other_outputs(asset.folder(project.home, place.partition, ""), place):
            first = Measurement.model_validate_json(storage.read_bytes(str(path), _MAX_FILE_BYTES))
            if first.code_version != measurement.code_version or not measurement.records:
                return
            measurement = first.model_copy(
                update={"kept": first.records * measurement.kept / measurement.records}
            )
        storage.publish_bytes(str(path), measurement.model_dump_json().encode())


def read_measurements(home: str, asset: JobAsset, recipe: Recipe) -> list[Measurement]:
    """Return an asset's newest measurements that were made on this hardware with the recipe's settings.

    Files that are damaged, or in a later format, are skipped.
    """
    found = []
    with suppress(OSError):
        entries = list(os.scandir(_locate(home, asset)))
        for entry in heapq.nlargest(MAX_READ, entries, key=lambda one: one.stat().st_mtime):
            with suppress(OSError, UserError, ValidationError):
                found.append(Measurement.model_validate_json(storage.read_bytes(entry.path, _MAX_FILE_BYTES)))
    if not found:
        return []
    wanted = describe_hardware(), asset.code_version(recipe)
    return [one for one in found if (one.hardware, one.code_version) == wanted and one.records]


def _locate(home: str, asset: JobAsset) -> Path:
    return Path(dagster_home(home), "measurements", asset.key)


def _read_mean_sizes(folder: str) -> dict[str, float]:
    """Return the mean kB and megapixels of a catalogue's images, and the fraction of them with a caption."""
    with open_table(storage.join(folder, CATALOGUE)) as parquet:
        names = ["bytes", "width", "height", "caption"]
        if not set(names) <= set(parquet.schema_arrow.names):
            return {}
        table = parquet.read(names).filter(pc.field("width").is_valid())
    columns = {
        "kilobytes": pc.divide(table["bytes"], 1e3),
        "megapixels": pc.multiply(pc.divide(table["width"], 1e6), table["height"]),
        "captioned": table["caption"].is_valid(),
    }
    return {name: pc.mean(column).as_py() for name, column in columns.items()} if len(table) else {}
