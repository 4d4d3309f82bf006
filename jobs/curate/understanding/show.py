"""Draw the charts of image understanding curation: task counts, funnels and sample documents."""

from __future__ import annotations

from collections import Counter

import pyarrow as pa

from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.curate.catalogue import kept_rows, with_stage
from nextscale.jobs.curate.show import show, show_documents, show_stages


def show_written(output: Output, report: Reporter, catalogue: pa.Table, tars: list[str]) -> None:
    """Publish a chart of task counts, a funnel of the images without a task, and samples of each task."""
    tasks = Counter(kept_rows(catalogue)["task"].to_pylist())
    if tasks:
        values = {task: float(number) for task, number in sorted(tasks.items())}
        show(output, report, "tasks", bar_chart(values, "Documents by task", "documents"))
    show_stages(output, report, with_stage(catalogue, "written"), ("written",), "Images assigned a task")
    for task in sorted(tasks):
        show_documents(output, report, task, tars, task)


def show_dialogues(output: Output, report: Reporter, catalogue: pa.Table, tars: list[str]) -> None:
    """Publish a funnel chart of a source's dialogues, and a contact sheet of sample dialogues."""
    stages = ("checked", "dialogues")
    show_stages(output, report, catalogue, stages, "Dialogues kept by each stage")
    show_documents(output, report, "dialogues", tars, "dialogue")
