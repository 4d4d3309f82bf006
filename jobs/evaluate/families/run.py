"""The job `evaluation/<stage>/families`: the held-out loss of each family, and the model's results.

The losses of a family are one work unit, and so is each generated example.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from statistics import fmean
from typing import Any

import pyarrow as pa
from PIL import Image
from scipy import stats

from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, format_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.show import show
from nextscale.jobs.evaluate.families.held_out import (
    Example,
    choose_other_inputs,
    read_curated,
    read_held_out,
)
from nextscale.jobs.evaluate.families.losses import measure_documents, measure_targets
from nextscale.jobs.evaluate.families.results import Result, generate_results, score_result
from nextscale.jobs.evaluate.families.settings import FamilyEvaluationSettings
from nextscale.jobs.evaluate.families.sheets import draw_sheet
from nextscale.jobs.evaluate.initial_model import load_initial_model
from nextscale.jobs.evaluate.judges import EncoderJudge, InceptionJudge, load_judge
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.model.inference.batch_size import merge_units
from nextscale.model.inference.generator import Generator, sample_seeds
from nextscale.model.inference.outputs import png_bytes
from nextscale.model.transformer.model import NextScaleTransformer

EXAMPLES, LOSSES = "data/examples.parquet", "data/losses.parquet"

_SCORES = (
    *("similarity", "similarity_of_copy", "pixel_error", "pixel_error_of_copy"),
    *("similarity_of_tokenized_copy", "pixel_error_of_tokenized_copy"),
    *("similarity_at_start", "pixel_error_at_start", "word_overlap", "word_overlap_at_start"),
)
_TEXTS = ("example", "family", "record", "instruction", "target", "generated")
_PATHS = ("input_path", "target_path", "path")
_EXAMPLES_SCHEMA = pa.schema(
    [*((name, pa.string()) for name in (*_TEXTS, *_PATHS)), *((name, pa.float64()) for name in _SCORES)]
)
_LOSSES_SCHEMA = pa.schema(
    [
        ("example", pa.string()),
        ("family", pa.string()),
        ("tokens", pa.int64()),
        *((name, pa.float64()) for name in ("loss_at_start", "loss", "own_inputs", "shuffled_inputs")),
        ("content_hash", pa.string()),
        ("origin", pa.string()),
    ]
)

Row = dict[str, Any]


def run(spec: JobSpec[FamilyEvaluationSettings], report: Reporter) -> Manifest:
    """Measure and show every family that has held-out documents in the stage's packs.

    Raises:
        UserError: a model cannot be loaded, or has diverged.
    """
    output, section, evaluator = Output(spec.output), spec.settings.family_evaluation, _Evaluator(spec)
    held_out = read_held_out(evaluator.packs, section.documents)
    shown = [example for examples in held_out.values() for example in examples[: section.examples]]
    folders = [folder for key in spec.settings.datasets for folder in spec.inputs[key]]
    curated = read_curated(folders, {example.sample_id for example in shown}, evaluator.packs)
    done, measured = output.receipts(), []
    with computing_on(section.threads):
        for family, examples in held_out.items():
            measured.append(done.get(family) or evaluator.measure_losses(family, examples))
            report.progress(len(measured), len(held_out), "families measured")
        pending = [one for one in shown if format_id(one.sample_id) not in done]
        for number, receipt in enumerate(evaluator.generate_examples(pending, curated), 1):
            done[receipt.unit] = receipt
            report.progress(len(shown) - len(pending) + number, len(shown), "examples")
    generated = [done[format_id(one.sample_id)] for one in shown]
    losses = pa.Table.from_pylist([row for one in measured for row in one.metadata["rows"]], _LOSSES_SCHEMA)
    results = pa.Table.from_pylist([one.metadata["row"] for one in generated], _EXAMPLES_SCHEMA)
    figures = {}
    for family in held_out:
        own_losses, own_results = (
            [row for row in table.to_pylist() if row["family"] == family] for table in (losses, results)
        )
        figures[family] = _summarise(own_losses, own_results)
        show(output, report, family, draw_sheet(spec.output, family, own_results))
    files = [output.publish_table(LOSSES, losses), output.publish_table(EXAMPLES, results)]
    files += [file for one in generated for file in one.files]
    return commit(spec, files, Counts(total=len(losses), kept=len(losses)), {"families": figures})


class _Evaluator:
    """The work units of the job. Each network is loaded when an unfinished unit first needs it."""

    def __init__(self, spec: JobSpec[FamilyEvaluationSettings]) -> None:
        self._spec, self._output, self._stage = spec, Output(spec.output), spec.asset.split("/")[1]
        # GRPO has no packs, so its model is evaluated on the packs of the stage that it started from.
        self.packs = only_input(spec, next(key for key in spec.inputs if key.startswith("packs/")))

    @cached_property
    def _generator(self) -> Generator:
        spec, settings = self._spec, self._spec.settings
        folders = only_input(spec, f"training/{self._stage}"), only_input(spec, "tokenizer/decoder")
        text = settings.first.model.text_tokenizer
        return load_generator(
            *folders, settings.level, text, device=job_device(spec), inference=spec.inference
        )

    @cached_property
    def _start(self) -> NextScaleTransformer:
        """The model with which the first stage began, on the trained model's device and in its dtype."""
        settings, trained = self._spec.settings, self._generator.transformer
        return load_initial_model(self._spec, settings.first, settings.training_seed, self.packs, trained)

    @cached_property
    def _judge(self) -> EncoderJudge | InceptionJudge | None:
        name, runner = self._spec.settings.family_evaluation.encoder, Runner.of(self._spec)
        return (
            load_judge(name, None, runner.device, "family_evaluation.encoder", runner.settings)
            if name
            else None
        )

    def measure_losses(self, family: str, examples: Sequence[Example]) -> Receipt:
        """Measure each example's loss at the start and now, and its target's loss with another's inputs."""
        model, guard = self._generator.transformer, self._generator.guard_overflow
        at_start = guard(partial(measure_documents, self._start, examples), self._start)
        now = guard(partial(measure_documents, model, examples))
        pairs = list(zip(examples, choose_other_inputs(examples, self.packs), strict=True))
        controls = [one for own, other in pairs if other for one in (own, own.with_inputs_of(other))]
        targets, rows = iter(guard(partial(measure_targets, model, controls))), []
        for (example, other), (first, _), (loss, tokens) in zip(pairs, at_start, now, strict=True):
            row: Row = {"example": format_id(example.sample_id), "family": family}
            row |= {"loss_at_start": first, "loss": loss, "tokens": tokens}
            row |= {"content_hash": example.content_hash, "origin": f"{min(example.origins):016x}"}
            if other:
                row["own_inputs"], row["shuffled_inputs"] = next(targets), next(targets)
            rows.append(row)
        counts = Counts(total=len(rows), kept=len(rows))
        return self._output.finish_unit(
            Receipt(unit=family, files=(), counts=counts, metadata={"rows": rows})
        )

    def generate_examples(
        self, examples: Sequence[Example], curated: Mapping[int, tuple[Document, Media]]
    ) -> Iterator[Receipt]:
        """Generate, score and store the model's result for each example, and yield the receipts in order."""
        sampling = self._spec.settings.sampling
        on_gpu = self._generator.choose_batch(sampling) if examples else None
        for batch in merge_units(examples, lambda _: 1, on_gpu):
            cases = [
                (one, curated[one.sample_id], sample_seeds(self._spec.seed, format_id(one.sample_id), 1)[0])
                for one in batch
            ]
            results = generate_results(self._generator, cases, sampling)
            if self._spec.settings.family_evaluation.compare_with_start:
                before = generate_results(replace(self._generator, transformer=self._start), cases, sampling)
                results = [
                    replace(now, at_start=then.generated) for now, then in zip(results, before, strict=True)
                ]
            for (example, (document, _), seed), result in zip(cases, results, strict=True):
                yield self._store_result(example, document, seed, result)

    def _store_result(self, example: Example, document: Document, seed: int, result: Result) -> Receipt:
        name = format_id(example.sample_id)
        row: Row = {"example": name, "family": example.family, "record": document.metadata.get("source")}
        row |= {"instruction": result.instruction} | score_result(result, self._judge)
        files = []
        for role, column in zip(("input", "target", "generated"), _PATHS, strict=True):
            if isinstance(content := getattr(result, role), Image.Image):
                row[column] = f"data/{example.family}/{name}/{role}.png"
                files.append(self._output.publish(row[column], png_bytes(content, {"seed": seed})))
            elif content is not None:
                row[role] = content
        counts = Counts(total=1, kept=1)
        return self._output.finish_unit(
            Receipt(unit=name, files=tuple(files), counts=counts, metadata={"row": row})
        )


def _summarise(losses: Sequence[Row], results: Sequence[Row]) -> dict[str, Any]:
    """Return a family's metrics: its losses per token, the control, and the mean scores of its results.

    `shuffled_gain` is the mean rise of the target's loss with shuffled inputs. Its 95% interval treats the
    documents as independent, which the clips of one video are not.
    """
    weights = [row["tokens"] for row in losses]
    found: dict[str, Any] = {"documents": len(losses), "examples": len(results)}
    found |= {name: fmean([row[name] for row in losses], weights) for name in ("loss_at_start", "loss")}
    if controlled := [row for row in losses if row["own_inputs"] is not None]:
        found |= {name: fmean(row[name] for row in controlled) for name in ("own_inputs", "shuffled_inputs")}
        gains = [row["shuffled_inputs"] - row["own_inputs"] for row in controlled]
        found["shuffled_gain"] = fmean(gains)
        if len(gains) > 1:
            margin = float(stats.t.ppf(0.975, len(gains) - 1) * stats.sem(gains))
            found["shuffled_gain_interval"] = [fmean(gains) - margin, fmean(gains) + margin]
    for name in _SCORES:
        if values := [row[name] for row in results if row[name] is not None]:
            found[name] = fmean(values)
    return found
