"""The job `evaluation/<stage>/tasks`: each task's accuracy, with the initial and with the trained model.

Both models get the same examples and seeds. A task with a known chance level also has a *control*, in which
the trained model gets the input of the next example. Each task is a work unit.
"""

from __future__ import annotations

import io
from collections.abc import Mapping
from dataclasses import replace
from statistics import fmean
from typing import Any

import pyarrow as pa
from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.curate.show import show
from nextscale.jobs.evaluate.initial_model import load_initial_model
from nextscale.jobs.evaluate.tasks.settings import TASKS, TaskEvaluationSettings
from nextscale.jobs.evaluate.tasks.sheet import SHOWN_TESTS, ShownTest, draw_row, stack_rows
from nextscale.jobs.evaluate.tasks.solve import solve_examples
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.sample_data.scenes import one_shape_tasks
from nextscale.jobs.sample_data.scenes.checks import join_texts
from nextscale.jobs.sample_data.scenes.draw import png_bytes
from nextscale.jobs.sample_data.scenes.tasks import TEST_SEED, Example, Task, list_tasks
from nextscale.model.inference.generator import Generator

VERDICTS = "data/verdicts.parquet"

_SCHEMA = pa.schema(
    [
        ("task", pa.string()),
        ("example", pa.int64()),
        ("prompt", pa.string()),
        ("before", pa.bool_()),
        ("after", pa.bool_()),
        ("control", pa.bool_()),
    ]
)


def run(spec: JobSpec[TaskEvaluationSettings], report: Reporter) -> Manifest:
    """Score both models on every task, and publish each example's verdicts and an image of the first tests.

    Raises:
        UserError: a model cannot be loaded, or has diverged.
    """
    output, section = Output(spec.output), spec.settings.task_evaluation
    edits = list(dict.fromkeys(section.edits))
    tasks = one_shape_tasks.list_tasks() if spec.settings.one_shape else list_tasks(edits)
    generators, done, receipts = _load_generators(spec), output.receipts(), []
    with computing_on(section.threads):
        for number, task in enumerate(tasks, 1):
            unit = f"task-{task.name.replace(' ', '-')}"
            if unit not in done:
                done[unit] = output.finish_unit(_score_task(output, unit, task, generators, spec.settings))
            receipts.append(done[unit])
            report.progress(number, len(tasks), "tasks")
    files = [one.files[0] for one in receipts]
    images = [Image.open(io.BytesIO(storage.read_bytes(storage.join(output.uri, one.path)))) for one in files]
    parameters = sum(one.numel() for one in generators["after"].transformer.parameters())
    show(output, report, TASKS, stack_rows(images, section.examples, parameters))
    rows = [row for one in receipts for row in one.metadata["rows"]]
    files.append(output.publish_table(VERDICTS, pa.Table.from_pylist(rows, _SCHEMA)))
    figures = {TASKS: [one.metadata["score"] for one in receipts]}
    return commit(spec, files, Counts(total=len(rows), kept=len(rows)), figures)


def _load_generators(spec: JobSpec[TaskEvaluationSettings]) -> Mapping[str, Generator]:
    """Load the initial model as `before`, and the trained model as `after`. They share the tokenizers."""
    settings, stage = spec.settings, spec.asset.split("/")[1]
    folders = only_input(spec, f"training/{stage}"), only_input(spec, "tokenizer/decoder")
    text = settings.first.model.text_tokenizer
    trained = load_generator(
        *folders, settings.level, text, device=job_device(spec), inference=spec.inference
    )
    packs = only_input(spec, f"packs/{settings.first.stage_name}")
    initial = load_initial_model(spec, settings.first, settings.training_seed, packs, trained.transformer)
    return {"before": replace(trained, transformer=initial), "after": trained}


def _score_task(
    output: Output,
    unit: str,
    task: Task,
    generators: Mapping[str, Generator],
    settings: TaskEvaluationSettings,
) -> Receipt:
    """Solve a task's examples with both models, and publish the task's row of the image."""
    examples = task.make_examples(TEST_SEED, settings.task_evaluation.examples)
    results = {when: solve_examples(one, examples, settings.sampling) for when, one in generators.items()}
    score: dict[str, Any] = {"task": task.name, "family": task.family, "examples": len(examples)}
    if task.chance is not None:
        controls = list(map(Example.with_input_of, examples, [*examples[1:], examples[0]], strict=True))
        results["control"] = solve_examples(generators["after"], controls, settings.sampling)
        score["chance"] = task.chance
    rows: list[dict[str, Any]] = [
        {"task": task.name, "example": number, "prompt": join_texts(example.request)}
        | {when: bool(example.check(found[number])) for when, found in results.items()}
        for number, example in enumerate(examples)
    ]
    score |= {when: fmean(row[when] for row in rows) for when in results}
    shown = [
        ShownTest(example.request, [(results[when][number], rows[number][when]) for when in generators])
        for number, example in enumerate(examples[:SHOWN_TESTS])
    ]
    file = output.publish(f"data/{unit}.png", png_bytes(draw_row(task.name, score, shown)))
    counts = Counts(total=len(rows), kept=len(rows))
    return Receipt(unit=unit, files=(file,), counts=counts, metadata={"rows": rows, "score": score})
