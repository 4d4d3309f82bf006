"""The measurements of a training's steps, and what it publishes in the end: its model, curves and manifest.

Measurements depend on the run's content, never on its speed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.manifest import FileEntry, Manifest, Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.charts.bars import loss_curves
from nextscale.jobs.train.so_far import METRICS as METRICS

Row = dict[str, float]
"""The measurements of a step."""

UNIT = "training"
"""Name of a training's only receipt."""

OF_FAMILY = "loss/family/"
"""Before a family's name: the loss of its documents."""

REWARD = "reward/"
"""Before a reward's name: its mean over the pictures of a step."""

WINDOW = 20
"""Steps to average for the start or the end of a run."""


def to_table(rows: Sequence[Row]) -> pa.Table:
    """Rows as a table: `step` is an integer, everything else fp64; missing values are null."""
    names = sorted({name for row in rows for name in row} - {"step"})
    fields = [pa.field("step", pa.int64()), *(pa.field(name, pa.float64()) for name in names)]
    return pa.Table.from_pylist(list(rows), schema=pa.schema(fields))


def to_rows(table: pa.Table) -> list[Row]:
    """The inverse of `to_table`."""
    return [{k: v for k, v in row.items() if v is not None} for row in table.to_pylist()]


def loss_names(names: Iterable[str]) -> list[str]:
    """The losses among the names of measurements: overall, text, scale by scale, then families."""
    losses = [name for name in names if name.startswith("loss")]
    return sorted(losses, key=lambda name: (name.count("/"), "scale" in name, len(name), name))


def publish_folder(output: Output, folder: str) -> list[FileEntry]:
    """Publish the files of a local folder under `model/`, in alphabetical order."""
    return [
        output.publish(f"model/{path.name}", path.read_bytes()) for path in sorted(Path(folder).iterdir())
    ]


def finish_training(
    output: Output,
    folder: str,
    rows: Sequence[Row],
    counts: Counts,
    figures: dict[str, Any],
    others: Sequence[FileEntry] = (),
) -> None:
    """Publish the model in a local folder and the measurements, then the receipt that marks them complete.

    The receipt also lists `others`, which are published already.
    """
    files = (*publish_folder(output, folder), output.publish_table(METRICS, to_table(rows)), *others)
    output.finish_unit(Receipt(unit=UNIT, files=files, counts=counts, metadata=figures))


def is_trained(output: Output) -> bool:
    """Whether the loop has finished and all its published files are intact."""
    receipt = output.receipts().get(UNIT)
    return receipt is not None and not output.changed(receipt.files)


def commit_training(spec: JobSpec[Any], report: Reporter, title: str, unit: str, **figures: Any) -> Manifest:
    """Publish the manifest of a training that has its receipt, and a chart of its losses, in `unit`.

    The manifest holds `figures`, those of the receipt, the number of steps, and each loss at start and end.
    """
    output = Output(spec.output)
    receipt = output.receipts()[UNIT]
    metrics = read_table(storage.join(spec.output, METRICS))
    losses = loss_names(metrics.column_names)
    families = [name for name in losses if name.startswith(OF_FAMILY)]
    charts = {"loss": [name for name in losses if name not in families]}
    if len(families) > 1:
        charts["loss_by_family"] = families
    if rewards := [name for name in metrics.column_names if name.startswith(REWARD)]:
        charts = {"rewards": rewards}  # the loss of a policy is about 0 whatever it learns
    steps = metrics["step"].to_pylist()
    for picture, names in charts.items():
        # A step without some loss repeats the last known one.
        curves = {n: pc.fill_null_backward(pc.fill_null_forward(metrics[n])).to_pylist() for n in names}
        output.picture(picture, loss_curves(steps, curves, title=title, unit=unit))
    for name, uri in output.pictures().items():
        report.picture(name, uri)
    measured = [*losses, *rewards]
    means = {"first": _means(metrics[:WINDOW], measured), "last": _means(metrics[-WINDOW:], measured)}
    return commit(
        spec, receipt.files, receipt.counts, {"steps": len(metrics)} | figures | means | receipt.metadata
    )


def _means(metrics: pa.Table, names: Sequence[str]) -> dict[str, float]:
    """The mean of each measurement over the steps that have it."""
    known = {name: metrics[name].drop_null().to_pylist() for name in names}
    return {name: sum(values) / len(values) for name, values in known.items() if values}
