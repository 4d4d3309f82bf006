"""The stage edit/judged: classify each edit's task, and judge whether its result follows the instruction.

The verdict, the score and the reason are stored for each edit, and a later stage applies the recipe's
threshold. Only edits that could not be judged are rejected here.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import Any

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.infra.words import normalise
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.common.vlm.answers import EditTask, EditVerdict
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import A, Question, Reply, Vlm
from nextscale.jobs.common.vlm.settings import SourceText, VlmSettings
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.curate.catalogue import (
    CHANGED_OUTCOME,
    kept_rows,
    publish_stage,
    read_catalogue,
    set_column,
    unanswered,
)
from nextscale.jobs.curate.edit.documents import read_again
from nextscale.jobs.curate.edit.measured import MEASURED, judged_by, measured_verdict, task_of_truth
from nextscale.jobs.curate.edit.peers import add_peer_columns
from nextscale.jobs.curate.edit.settings import TASKS, EditJudgeSettings
from nextscale.jobs.curate.edit.tasks import task_by_words
from nextscale.jobs.curate.originals import Row, ShardRows, list_unread, plan_units
from nextscale.jobs.curate.vlm_runner import UnitResult, VlmWorker, run_vlm_units
from nextscale.jobs.ingest.sources import EditRecord
from nextscale.jobs.ingest.sources.shards import read_shards
from nextscale.model.hub import PIN

OTHER = "other"
"""The task name for edits whose task could not be determined."""

VERDICTS_SCHEMA = pa.schema(
    [
        pa.field("source", pa.string(), nullable=False),
        pa.field("status", pa.string(), nullable=False),
        ("reason", pa.string()),
        ("detail", pa.string()),
        ("task", pa.string()),
        ("task_by", pa.string()),  # source, truth, words or the model's name
        ("follows", pa.bool_()),
        ("score", pa.int32()),  # 0 to 10
        ("verdict", pa.string()),  # the judge's explanation
        ("judge", pa.string()),  # truth, measured or the model's name
    ]
)


def run(spec: JobSpec[EditJudgeSettings], report: Reporter) -> Manifest:
    """Classify the task of each kept edit, rate how well it follows its instruction, and publish both."""
    output = Output(spec.output)
    folder = only_input(spec, "edit/size_matched")
    catalogue = kept_rows(read_catalogue(folder))
    if isinstance(spec.settings.tasks, SourceText):
        catalogue = add_peer_columns(catalogue)
    units = plan_units(catalogue.to_pylist(), read_shards(folder), None)
    arguments, models = (
        (spec.settings, spec.cache, spec.inference),
        [spec.settings.judge, spec.settings.tasks],
    )
    result = run_vlm_units(spec, report, units, Judge, arguments, models, "edits")
    verdicts = result.rows
    assert verdicts["source"].equals(catalogue["source"])
    for field in VERDICTS_SCHEMA:
        catalogue = set_column(catalogue, field.name, verdicts[field.name].to_pylist(), field.type)
    files = publish_stage(output, catalogue, folder)
    kept = kept_rows(catalogue)
    counts = {name: Counter(kept[name].to_pylist()) for name in ("task", "task_by", "score")}
    figures: dict[str, Any] = {
        f"{name}s": {str(key): n for key, n in sorted(found.items())} for name, found in counts.items()
    }
    if not isinstance(spec.settings.judge, SourceText) or not isinstance(spec.settings.tasks, SourceText):
        figures["vlm"] = result.usage
    return commit(spec, [*files, *result.files], count_rows(catalogue), figures)


class Judge(VlmWorker[ShardRows]):
    """A worker that re-reads the edits of a shard, and gets a task and a quality verdict for each edit."""

    schema = VERDICTS_SCHEMA

    def __init__(
        self,
        output: Output,
        settings: EditJudgeSettings,
        cache: str | None,
        inference: Inference | None = None,
    ) -> None:
        super().__init__(output, settings.judge, cache, inference)
        self._settings = settings
        self._classify = (
            self._vlm if settings.tasks == settings.judge else open_vlm(settings.tasks, cache, inference)
        )

    def process_unit(self, unit: Unit[ShardRows], transcript: Transcript) -> UnitResult:
        """Classify and judge the edits of one shard, and publish `data/<shard>.verdicts.parquet`."""
        tasks = self._tasks(unit.payload.rows, transcript)
        replies = _ask(self._vlm, self._settings.judge, self._questions(unit.payload, tasks), transcript)
        by_key = {format_id(row["sample_id"]): row for row in unit.payload.rows}
        rows = [self._row(by_key[reply.key], tasks[reply.key], reply) for reply in replies]
        changed = list_unread(unit.payload, (row["source"] for row in rows))
        rows += [{"source": source} | CHANGED_OUTCOME for source in changed]
        table = pa.Table.from_pylist(rows, schema=VERDICTS_SCHEMA).sort_by("source")
        entry = self._output.publish_table(f"data/{unit.name}.verdicts.parquet", table)
        return UnitResult(table, [entry])

    def _tasks(self, rows: tuple[Row, ...], transcript: Transcript) -> dict[str, tuple[str, str]]:
        """Return each edit's task, and the method that determined the task, by formatted sample id."""
        found: dict[str, tuple[str, str]] = {}
        unknown: dict[str, str] = {}
        for row in rows:
            key = format_id(row["sample_id"])
            if row["source_task"] in TASKS:
                found[key] = row["source_task"], "source"
            elif task := task_of_truth(row["truth"]):
                found[key] = task, "truth"
            else:
                unknown[key] = normalise(row["instruction"])
        questions = (_task_question(key, text) for key, text in unknown.items())
        for reply in _ask(self._classify, self._settings.tasks, questions, transcript):
            if reply.answer is not None:
                found[reply.key] = reply.answer.task, _name(self._settings.tasks, "words")
            else:
                found[reply.key] = task_by_words(unknown[reply.key]) or OTHER, "words"
        return found

    def _questions(
        self, part: ShardRows, tasks: dict[str, tuple[str, str]]
    ) -> Iterator[Question[EditVerdict]]:
        measures = isinstance(self._settings.judge, SourceText)  # A model judges without the measurements.
        if measures and all(judged_by(row["truth"]) == MEASURED for row in part.rows):
            # These verdicts follow from the stored measures alone, so no image is read.
            for row in part.rows:
                key = format_id(row["sample_id"])
                own = measured_verdict(row, EditRecord(row["source"]), tasks[key][0])
                yield Question(
                    key,
                    "edit_judge",
                    EditVerdict,
                    values={"instruction": normalise(row["instruction"])},
                    own=own,
                )
            return
        for row, record in read_again(part, self._settings.source, skip_changed=True):
            key = format_id(row["sample_id"])
            yield Question(
                key,
                "edit_judge",
                EditVerdict,
                images=(record.inputs[row["compared"]], record.output or b""),
                values={"instruction": normalise(row["instruction"])},
                own=measured_verdict(row, record, tasks[key][0]) if measures else None,
                max_pixels=max(w * h for w, h in zip(row["width"], row["height"], strict=True)),
            )

    def _row(self, row: Row, task: tuple[str, str], reply: Reply[EditVerdict]) -> dict[str, Any]:
        known = {"source": row["source"], "task": task[0], "task_by": task[1]}
        if reply.answer is None:
            return known | unanswered(reply)
        return known | {
            "status": "kept",
            "follows": reply.answer.follows,
            "score": reply.answer.score,
            "verdict": reply.answer.reason,
            "judge": _name(self._settings.judge, judged_by(row["truth"])),
        }


def _task_question(key: str, instruction: str) -> Question[EditTask]:
    task = task_by_words(instruction)
    own = EditTask(task=task) if task else None
    return Question(key, "edit_task", EditTask, values={"instruction": instruction}, own=own)


def _ask(
    vlm: Vlm, settings: VlmSettings, questions: Iterator[Question[A]], kept: Transcript
) -> list[Reply[A]]:
    """Ask a VLM backend the questions, and return its replies.

    The replies are logged in the transcript `kept`, unless the backend answers from the source's data without
    a model. Task classification and judging share that transcript, and only real model requests may count
    towards its usage.
    """
    return (
        list(vlm.ask(questions)) if isinstance(settings, SourceText) else kept.ask(vlm, settings, questions)
    )


def _name(settings: VlmSettings, own: str) -> str:
    return own if isinstance(settings, SourceText) else settings.model.partition(PIN)[0]
