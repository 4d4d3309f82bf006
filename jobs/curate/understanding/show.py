"""Charts of understanding curation: pictures with questions and answers, tasks, the funnel."""

from __future__ import annotations

from collections import Counter

import pyarrow as pa

from nextscale.infra.manifest import Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.charts.bars import bar_chart
from nextscale.jobs.curate.catalogue import kept_rows, with_stage
from nextscale.jobs.curate.show import show, show_documents, show_stages


def show_written(output: Output, report: Reporter, catalogue: pa.Table, tars: list[str]) -> None:
    """The tasks, why some pictures have none, and some documents of every task."""
    tasks = Counter(kept_rows(catalogue)["task"].to_pylist())
    if tasks:
        values = {task: float(number) for task, number in sorted(tasks.items())}
        show(output, report, "tasks", bar_chart(values, "Documents by task", "documents"))
    show_stages(output, report, with_stage(catalogue, "written"), ("written",), "Images assigned a task")
    for task in sorted(tasks):
        show_documents(output, report, task, tars, task)


def show_dialogues(output: Output, report: Reporter, catalogue: pa.Table, tars: list[str]) -> None:
    """The funnel of a source's dialogues, and some of them."""
    stages = ("checked", "dialogues")
    show_stages(output, report, catalogue, stages, "Dialogues kept by each stage")
    show_documents(output, report, "dialogues", tars, "dialogue")
