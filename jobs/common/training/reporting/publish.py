"""Store a training's per-step metrics, and publish its final model, loss charts and manifest.

The stored metrics depend only on what was trained, never on the speed of the run.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import loss_curves
from nextscale.jobs.common.training.reporting.run_files import METRICS as METRICS

Row = dict[str, float]
"""The metrics of one training step, keyed by name."""

UNIT = "training"
"""The name of a training's only work unit, and thus of its receipt."""


REWARD = "reward/"
"""The prefix of the metrics that hold a reward's mean over a step's images. The reward's name follows it."""

WINDOW = 20
"""The number of steps that are averaged to report a metric at the start and at the end of a run."""


def to_table(rows: Sequence[Row]) -> pa.Table:
    """Convert per-step metrics to a table with an integer `step`, fp64 metrics, and nulls for gaps."""
    names = sorted({name for row in rows for name in row} - {"step"})
    fields = [pa.field("step", pa.int64()), *(pa.field(name, pa.float64()) for name in names)]
    return pa.Table.from_pylist(list(rows), schema=pa.schema(fields))


def to_rows(table: pa.Table) -> list[Row]:
    """Convert a metrics table to one dictionary per step, omitting nulls: the inverse of `to_table`."""
    return [{k: v for k, v in row.items() if v is not None} for row in table.to_pylist()]


def loss_names(names: Iterable[str]) -> list[str]:
    """Return the metric names that are losses, with the overall loss first and grouped losses last."""
    losses = [name for name in names if name.startswith("loss")]
    return sorted(losses, key=lambda name: (name.count("/"), "scale" in name, len(name), name))


def publish_folder(output: Output, folder: str) -> list[FileEntry]:
    """Copy the files of a local folder to `model/` in the output, and return their entries sorted by name."""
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
    """Publish the model in a local folder and the metrics, and then the receipt that marks them complete.

    The receipt also lists the files in `others`, which must have been published already.
    """
    files = (*publish_folder(output, folder), output.publish_table(METRICS, to_table(rows)), *others)
    output.finish_unit(Receipt(unit=UNIT, files=files, counts=counts, metadata=figures))


def is_trained(output: Output) -> bool:
    """Return whether the training in `output` has finished and all its published files are intact."""
    receipt = output.receipts().get(UNIT)
    return receipt is not None and not output.changed(receipt.files)


def commit_training(spec: JobSpec[Any], report: Reporter, title: str, unit: str, **figures: Any) -> Manifest:
    """Chart the losses of a finished training, and write its manifest.

    `title` and `unit` label the charts. Metrics named `loss/<group>/<name>` get a chart for each group. The
    manifest's metadata holds `figures`, the receipt's metadata, the steps, and the first and last losses.
    """
    output = Output(spec.output)
    receipt = output.receipts()[UNIT]
    metrics = read_table(storage.join(spec.output, METRICS))
    losses = loss_names(metrics.column_names)
    charts = {"loss": [name for name in losses if name.count("/") < 2]}
    for group in sorted({name.split("/")[1] for name in losses if name.count("/") > 1}):
        if len(names := [name for name in losses if name.startswith(f"loss/{group}/")]) > 1:
            charts[f"loss_by_{group}"] = names
    if rewards := [name for name in metrics.column_names if name.startswith(REWARD)]:
        charts = {"rewards": rewards}  # the policy loss stays near 0, however well the model learns
    steps = metrics["step"].to_pylist()
    for picture, names in charts.items():
        # Where a step lacks a loss, the chart repeats the last known value.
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
    """Return the mean of each named metric, over the steps in which it was measured."""
    known = {name: metrics[name].drop_null().to_pylist() for name in names}
    return {name: sum(values) / len(values) for name, values in known.items() if values}
