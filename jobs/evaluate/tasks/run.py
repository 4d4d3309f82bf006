"""The job `evaluation/<stage>/tasks`: each task's accuracy, with the initial and with the trained model.

Both models get the same examples and seeds. Each task is a work unit.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.curate.show import show
from nextscale.jobs.evaluate.initial_model import load_initial_model
from nextscale.jobs.evaluate.tasks.settings import TASKS, TaskEvaluationSettings
from nextscale.jobs.evaluate.tasks.solve import solve_examples
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import Generator
from nextscale.jobs.sample_data.scenes.checks import join_texts
from nextscale.jobs.sample_data.scenes.tasks import TEST_SEED, Task, list_tasks

VERDICTS = "data/verdicts.parquet"

_SCHEMA = pa.schema(
    [
        ("task", pa.string()),
        ("example", pa.int64()),
        ("prompt", pa.string()),
        ("before", pa.bool_()),
        ("after", pa.bool_()),
    ]
)


def run(spec: JobSpec[TaskEvaluationSettings], report: Reporter) -> Manifest:
    """Score both models on every task, and publish each example's verdicts and a chart.

    Raises:
        UserError: a model cannot be loaded, or has diverged.
    """
    output, section = Output(spec.output), spec.settings.task_evaluation
    tasks, done = list_tasks(list(dict.fromkeys(section.edits))), output.receipts()
    generators, rows, scores = _load_generators(spec), [], dict[str, dict[str, Any]]()
    with computing_on(section.threads):
        for number, task in enumerate(tasks, 1):
            unit = task.name.replace(" ", "-")
            receipt = done.get(unit) or output.finish_unit(_score_task(unit, task, generators, spec.settings))
            own = receipt.metadata["rows"]
            rows += own
            scores[task.name] = {when: fmean(row[when] for row in own) for when in generators}
            scores[task.name] |= {"family": task.family, "examples": len(own)}
            report.progress(number, len(tasks), "tasks")
    show(output, report, TASKS, _draw_chart(scores))
    files = [output.publish_table(VERDICTS, pa.Table.from_pylist(rows, _SCHEMA))]
    figures = {TASKS: [{"task": name} | score for name, score in scores.items()]}
    return commit(spec, files, Counts(total=len(rows), kept=len(rows)), figures)


def _load_generators(spec: JobSpec[TaskEvaluationSettings]) -> Mapping[str, Generator]:
    """Load the initial model as `before`, and the trained model as `after`. They share the tokenizers."""
    settings, stage = spec.settings, spec.asset.split("/")[1]
    folders = only_input(spec, f"training/{stage}"), only_input(spec, "tokenizer/decoder")
    text = settings.first.model.text_tokenizer
    trained = Generator.load(
        *folders, settings.level, text, device=job_device(spec), inference=spec.inference
    )
    packs = only_input(spec, f"packs/{settings.first.stage_name}")
    initial = load_initial_model(spec, settings.first, settings.training_seed, packs, trained.transformer)
    return {"before": replace(trained, transformer=initial), "after": trained}


def _score_task(
    unit: str, task: Task, generators: Mapping[str, Generator], settings: TaskEvaluationSettings
) -> Receipt:
    examples = task.make_examples(TEST_SEED, settings.task_evaluation.examples)
    rows: Sequence[dict[str, Any]] = [
        {"task": task.name, "example": number, "prompt": join_texts([*one.question, *one.answer_start])}
        for number, one in enumerate(examples)
    ]
    for when, generator in generators.items():
        results = solve_examples(generator, examples, settings.sampling)
        for row, example, result in zip(rows, examples, results, strict=True):
            row[when] = bool(example.check(result))
    counts = Counts(total=len(rows), kept=len(rows))
    return Receipt(unit=unit, files=(), counts=counts, metadata={"rows": rows})


def _draw_chart(scores: Mapping[str, Mapping[str, Any]]) -> bytes:
    before, after = ({name: one[when] for name, one in scores.items()} for when in ("before", "after"))
    return bar_chart(after, "Each task after training; a tick marks the start", "fraction right", before)
