"""Create EditCanvas samples from a folder of images (paper, appendix B): the job `samples/<benchmark>`.

A vision-language model first reports what each image shows, which determines the tasks that suit it. The
model then writes an instruction for the assigned task. Other recipes can use the output's `data` folder as
their `dataset`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from typing import Any

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import CATALOGUE, count_rows
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.benchmarks.editcanvas.images import SCHEMA, Row, choose
from nextscale.jobs.benchmarks.editcanvas.samples import INDEX, Sample, id_of
from nextscale.jobs.benchmarks.editcanvas.tasks import CATEGORIES, Balancer, Need
from nextscale.jobs.benchmarks.settings import CanvasSamples
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.media.images import decode_reduced
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.common.vlm.answers import Contents, Instruction
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import A, Question
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.common.vlm.usage import merge_usage
from nextscale.jobs.common.vlm.worker_count import limit_workers_to_memory
from nextscale.jobs.curate.catalogue import kept_rows, merge, read_parts, unanswered
from nextscale.jobs.curate.show import SHEET_DOCUMENTS, sample, show

_UNIT = 280
"""The number of images in a work unit. Tasks are balanced per unit, and this many cover every task."""

_FIXES = {
    "too_small": "Lower `min_side`, or add larger images",
    "plain_background": "Raise `max_plain`, or add images of whole scenes",
    "no_fitting_task": "Add more `categories`",
}


def run(spec: JobSpec[CanvasSamples], report: Reporter) -> Manifest:
    """Create and write the EditCanvas samples, and a catalogue with a row for each input file.

    Raises:
        UserError: no sample can be made, or the vision-language model fails.
    """
    settings, output = spec.settings, Output(spec.output)
    chosen, rejected, files = list[Row](), list[Row](), list[FileEntry]()
    for row, data in choose(settings, spec.seed):
        (chosen if data else rejected).append(row)
        if data:
            files.append(output.publish(f"data/{row['image']}", data))
            report.progress(len(chosen), settings.size, "images chosen")
    if not chosen:
        raise _no_samples_error(rejected, settings)
    parts = (chosen[start : start + _UNIT] for start in range(0, len(chosen), _UNIT))
    units = [Unit(f"{number:05d}", rows, len(rows)) for number, rows in enumerate(parts)]
    resources = limit_workers_to_memory(spec.resources, settings.vlm) if len(units) > 1 else spec.resources
    arguments = (output, settings, spec.cache, spec.inference)
    receipts = run_units(output, units, _Writer, report, resources, arguments=arguments, noun="images")
    written = [file for receipt in receipts for file in receipt.files]
    asked = read_parts(spec.output, written, SCHEMA)
    if not (kept := kept_rows(asked)):
        raise _no_samples_error(asked.to_pylist(), settings)
    catalogue = merge([asked, pa.Table.from_pylist(rejected, SCHEMA)])
    lines = (Sample(**row, id=format_id(row["sample_id"])).model_dump_json() for row in kept.to_pylist())
    files.append(output.publish(f"data/{INDEX}", "".join(f"{line}\n" for line in lines).encode(), len(kept)))
    _show(output, report, sample(kept, SHEET_DOCUMENTS))
    figures = {
        "categories": Counter(kept["category"].to_pylist()),
        "vlm": merge_usage(receipt.metadata["vlm"] for receipt in receipts),
    }
    published = [output.publish_table(CATALOGUE, catalogue), *files, *written]
    return commit(spec, published, count_rows(catalogue), figures)


class _Writer:
    """A worker that assigns tasks to images and has a VLM write the instructions. It keeps the VLM loaded."""

    def __init__(
        self, output: Output, settings: CanvasSamples, cache: str | None, inference: Inference
    ) -> None:
        self._output, self._settings = output, settings
        self._vlm = open_vlm(settings.vlm, cache, inference)

    def __call__(self, unit: Unit[list[Row]]) -> Receipt:
        rows, transcript = [dict(row) for row in unit.payload], Transcript(self._output, unit.name)
        balancer, values = Balancer(self._settings.categories or CATEGORIES), []
        for row, contents in self._ask(transcript, "canvas_contents", Contents, [(row, {}) for row in rows]):
            shown: dict[Need, bool] = {"text": contents.text, "person": contents.person}
            if task := balancer.assign([need for need in shown if shown[need]]):
                row |= {"category": task.category, "task": task.name}
                values.append((row, {"goal": task.goal, "opening": task.opening}))
            else:
                row |= {"status": "rejected", "reason": "no_fitting_task"}
        for row, answer in self._ask(transcript, "canvas_instruction", Instruction, values):
            row["instruction"] = answer.instruction
            row["sample_id"] = int(id_of(Sample(**row), _image(self._output, row)), 16)
        table = pa.Table.from_pylist(rows, SCHEMA)
        files = (self._output.publish_table(f"rows/{unit.name}.parquet", table), *transcript.publish())
        counts, figures = count_rows(table), {"vlm": transcript.usage}
        return Receipt(unit=unit.name, files=files, counts=counts, metadata=figures)

    def _ask(
        self,
        transcript: Transcript,
        prompt: str,
        answer: type[A],
        asked: Sequence[tuple[Row, dict[str, str]]],
    ) -> list[tuple[Row, A]]:
        """Ask the VLM about each row's image, and return the answered rows paired with their answers.

        A row without an answer is updated in place with the reason.
        """
        questions = (
            Question(f"{prompt}/{row['source']}", prompt, answer, (_image(self._output, row),), values)
            for row, values in asked
        )
        answered = []
        replies = transcript.ask(self._vlm, self._settings.vlm, questions)
        for (row, _), reply in zip(asked, replies, strict=True):
            if reply.answer is None:
                row |= unanswered(reply)
            else:
                answered.append((row, reply.answer))
        return answered


def _image(output: Output, row: Row) -> bytes:
    return storage.read_bytes(storage.join(output.uri, "data", row["image"]))


def _show(output: Output, report: Reporter, rows: Sequence[Row]) -> None:
    images = [decode_reduced(_image(output, row), 256)[0] for row in rows]
    labels = [f"{row['category']}, {row['task']}: {row['instruction']}" for row in rows]
    show(output, report, "samples", contact_sheet(images, labels, 4, 224, label_lines=4))


def _no_samples_error(rows: Sequence[dict[str, Any]], settings: CanvasSamples) -> UserError:
    if not rows:
        return UserError("has no files", settings.images, "Specify a folder of images")
    reasons = Counter(row["reason"] for row in rows).most_common()
    # Prefer a reason that has a fix. Caption files may outnumber the images, and their reason explains
    # nothing.
    cause = next((reason for reason, _ in reasons if reason in _FIXES), reasons[0][0])
    first = next(row for row in rows if row["reason"] == cause)
    what = f"no sample can be made ({', '.join(f'{reason} {number:,}' for reason, number in reasons[:4])})"
    example = printable(f"{first['source']}: {first.get('detail') or cause}")
    fix = _FIXES.get(cause, "Check the images and the model")
    return UserError(f"{what}; for example, {example}", settings.images, fix)
