"""Generate images from fixed prompts, and score them from their pixels if the ground truth is known.

This is the job of `evaluation/<stage>/fixed_prompts`. Each prompt is a work unit. The seeds depend only on
the prompt and the recipe's seed, and a CPU's batches only on the list of prompts, so a resumed run generates
the same images as an uninterrupted one. A GPU's batches follow its memory, which changes only the rounding.
"""

from __future__ import annotations

import io
import math
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import chain, groupby, islice
from operator import itemgetter
from pathlib import PurePosixPath
from typing import Any

import pyarrow as pa
from PIL import Image
from scipy.stats import binomtest

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.large_tables import merge_sorted
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.sheets import SampleRow, contact_sheet, sample_grid
from nextscale.jobs.common.training.checkpoints.reading import finished_steps, read_checkpoint
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.corrections.settings import captioned_folders
from nextscale.jobs.evaluate.settings import CAPTIONS, EvaluateSettings, Prompts
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.sample_data.scenes.prompts import chance, evaluated_prompts
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.train.start import overwrite
from nextscale.model.diffusion.settings import Refiner
from nextscale.model.inference.generator import Ask, Generator, sample_seeds
from nextscale.model.inference.outputs import images as images_of
from nextscale.model.inference.outputs import png_bytes

SCORES_SCHEMA = pa.schema(
    [
        ("prompt", pa.string()),
        ("tag", pa.string()),  # null if the ground truth is not known
        ("step", pa.int64()),  # the checkpoint's step; null for the final weights
        ("sample", pa.int32()),
        ("seed", pa.uint64()),
        ("clauses", pa.list_(pa.struct([("text", pa.string()), ("passed", pa.bool_())]))),
        ("score", pa.float64()),  # the fraction of clauses that hold
        ("passed", pa.bool_()),  # whether all clauses hold
        ("chance", pa.float64()),  # the probability that a random image passes
        ("path", pa.string()),
    ]
)

SHOWN = 24
"""The maximum number of prompts on each prompt category's sheet, and of images on the sheet of failures."""

FOLLOWED, FOLLOWED_SHOWN = 48, 8
"""The maximum numbers of prompts to sample from earlier checkpoints too, and to show on the progress sheet.
"""

BATCH_TOKENS = 2100
"""The number of image tokens up to which the samples of several prompts are one batch on a CPU.

A few small images leave a device waiting for Python. The samples of one prompt are never divided.
"""

Rows = Sequence[dict[str, Any]]
"""Rows of the score table, one for each generated image."""


@dataclass(frozen=True)
class Case:
    """An evaluation prompt with its number, and the ground truth that its image must match, if known."""

    number: int
    prompt: str
    truth: Truth | None

    @property
    def name(self) -> str:
        """The name of the prompt's work unit and of its image folder, such as `007-a-red-circle`."""
        words = "".join(c if c.isascii() and c.isalnum() else " " for c in self.prompt.lower()).split()
        return "-".join([f"{self.number:03d}", *words])[:60]


def run(spec: JobSpec[EvaluateSettings], report: Reporter) -> Manifest:
    """Generate images for every prompt, score those with a ground truth, and report sheets and charts.

    Raises:
        UserError: an input folder holds no model, or the model has diverged.
    """
    output = Output(spec.output)
    cases = build_cases(spec.settings.evaluation.prompts, spec.seed, captioned_folders(spec.inputs))
    if not cases:  # The recipe has an empty list of prompts.
        empty = output.publish_table("data/scores.parquet", SCORES_SCHEMA.empty_table())
        return commit(spec, [empty], Counts(), figures([]))
    followed = cases[:: math.ceil(len(cases) / FOLLOWED)]
    earlier = _sample_earlier(spec, output, followed, report)
    receipts = _sample(spec, output, cases, report)
    rows = [row for receipt in receipts for row in receipt.metadata["rows"]]
    before = [row for receipt in earlier for row in receipt.metadata["rows"]]
    table = pa.Table.from_pylist([*before, *rows], schema=SCORES_SCHEMA)
    scores = output.publish_table("data/scores.parquet", table)
    summary = figures(rows)
    stage = spec.asset.split("/")[1]
    _show(output, rows, summary, stage, report)
    _show_scales(spec, output, followed, report)
    if before:
        known = {case.prompt for case in followed}
        last = [row for row in rows if row["prompt"] in known and row["sample"] == 0]
        _show_steps(output, [*before, *last], stage, report)
    receipts = [*earlier, *receipts]
    files = (scores, *(file for receipt in receipts for file in receipt.files))
    return commit(spec, files, sum((receipt.counts for receipt in receipts), Counts()), summary)


def build_cases(prompts: Prompts, seed: int, captioned: Sequence[str]) -> list[Case]:
    """Expand the setting `evaluation.prompts` into numbered prompts, with their ground truth if known.

    `captioned` lists the output folders of `t2i/captioned`, which `prompts: captions` reads.
    """
    if isinstance(prompts, list) or prompts == "captions":
        texts = prompts if isinstance(prompts, list) else _captions(captioned)
        return [Case(n, text, None) for n, text in enumerate(texts)]
    # Only prompts about the synthetic scenes have a ground truth.
    return [Case(n, p.text, p.truth) for n, p in enumerate(evaluated_prompts(seed, prompts))]


def _captions(folders: Sequence[str]) -> list[str]:
    """Return the most frequent captions in an evenly spaced selection of the drops, to use as prompts.

    Ties are broken at random rather than by position, because a source is often sorted by topic.
    """
    spread = folders[:: math.ceil(len(folders) / CAPTIONS)]
    tables = (read_table(storage.join(one, CATALOGUE), ["sample_id", "status", "text"]) for one in spread)
    texts = merge_sorted(map(kept_rows, tables), "sample_id")["text"].to_pylist()
    return [text for text, _ in Counter(texts).most_common(CAPTIONS)]


def _sample(
    spec: JobSpec[EvaluateSettings], output: Output, cases: Sequence[Case], report: Reporter
) -> list[Receipt]:
    """Generate and score the prompts that earlier runs did not finish, and return all receipts in order."""
    receipts = output.receipts()
    if (done := sum(case.name in receipts for case in cases)) < len(cases):
        generator, samples = _load(spec), spec.settings.evaluation.samples_per_prompt
        for case, images in _generate(generator, spec, cases, samples, finished=set(receipts)):
            drawn = _store_and_score(case, images, spec, output, case.name)
            receipts[case.name] = _finish(output, case.name, [drawn])
            done += 1
            report.progress(done, len(cases), "prompts")
    return [receipts[case.name] for case in cases]


def _sample_earlier(
    spec: JobSpec[EvaluateSettings], output: Output, cases: Sequence[Case], report: Reporter
) -> list[Receipt]:
    """Generate one image per prompt from each checkpoint that the stage kept, as one work unit each."""
    (checkpoint,) = spec.inputs[f"training/{spec.asset.split('/')[1]}"]
    every = spec.settings.keep_every
    steps = [step for step in finished_steps(checkpoint) if step % every == 0] if every else []
    receipts = output.receipts()
    found, generator = [], None
    for number, step in enumerate(steps):
        report.progress(number, len(steps), "earlier checkpoints")
        name = f"step-{step:08d}"
        if name not in receipts:
            generator = generator or _load(spec)
            overwrite(generator.transformer, read_checkpoint(checkpoint, step))
            made = [
                _store_and_score(case, images, spec, output, f"{name}/{case.name}", step)
                for case, images in _generate(generator, spec, cases, 1)
            ]
            receipts[name] = _finish(output, name, made)
        found.append(receipts[name])
    return found


def _load(spec: JobSpec[EvaluateSettings]) -> Generator:
    (checkpoint,) = spec.inputs[f"training/{spec.asset.split('/')[1]}"]
    (tokenizer,) = spec.inputs["tokenizer/decoder"]
    generator = load_generator(
        checkpoint,
        tokenizer,
        spec.settings.level,
        spec.settings.model.text_tokenizer,
        device=job_device(spec),
        inference=spec.inference,
    )
    return generator.refining(Refiner.among(spec.inputs, spec.settings.refinement))


def _generate(
    generator: Generator,
    spec: JobSpec[EvaluateSettings],
    cases: Sequence[Case],
    samples: int,
    finished: Container[str] = (),
) -> Iterator[tuple[Case, list[Image.Image]]]:
    """Yield each prompt with its images, except for the prompts whose names are in `finished`.

    A batch affects the rounding of its images, so finished prompts stay in a batch that has unfinished ones.
    """
    sampling = spec.settings.evaluation.sampling
    on_gpu = generator.choose_batch(sampling)
    # A diffusion decoder is conditioned on one caption for the whole batch.
    size = (
        1 if generator.diffusion else max(1, (on_gpu or BATCH_TOKENS // generator.schedule.tokens) // samples)
    )
    for start in range(0, len(cases), size):
        batch = cases[start : start + size]
        if all(case.name in finished for case in batch):
            continue
        asks = [(Ask(case.prompt), sample_seeds(spec.seed, case.prompt, samples)) for case in batch]
        requests = [
            generator.request(generator.context(ask), seed, ask.mode, ask.max_text, ask.max_images)
            for ask, seeds in asks
            for seed in seeds
        ]
        written = generator.complete(requests, sampling, batch[0].prompt, at_once=on_gpu)
        for number, case in enumerate(batch):
            if case.name not in finished:
                own = written[number * samples : (number + 1) * samples]
                yield case, [image for parts in own for image in images_of(parts)]


def _store_and_score(
    case: Case,
    images: Sequence[Image.Image],
    spec: JobSpec[EvaluateSettings],
    output: Output,
    folder: str,
    step: int | None = None,
) -> list[tuple[FileEntry, dict[str, Any]]]:
    """Store and score the images of one prompt. Return each image's file entry and score row."""
    sampling = spec.settings.evaluation.sampling
    seeds = sample_seeds(spec.seed, case.prompt, len(images))
    drawn = []
    for number, (seed, image) in enumerate(zip(seeds, images, strict=True)):
        path = f"data/{folder}/{number}.png"
        made_by = {"prompt": case.prompt, "seed": seed, "sampling": sampling.describe()}
        row = {"prompt": case.prompt, "step": step, "sample": number, "seed": seed, "path": path}
        drawn.append((output.publish(path, png_bytes(image, made_by)), row | score(image, case.truth)))
    return drawn


def _finish(output: Output, unit: str, drawn: Iterable[list[tuple[FileEntry, dict[str, Any]]]]) -> Receipt:
    """Write the receipt of a work unit, which lists its image files and their score rows."""
    files, rows = zip(*chain.from_iterable(drawn), strict=True)
    counts = Counts(total=len(files), kept=len(files))
    return output.finish_unit(Receipt(unit=unit, files=files, counts=counts, metadata={"rows": rows}))


def score(image: Image.Image, truth: Truth | None) -> dict[str, Any]:
    """Check an image against its ground truth, and return the score columns, all None without a truth."""
    if truth is None:
        return dict.fromkeys(["tag", "clauses", "score", "passed", "chance"])
    verdict = verify(image, truth)
    return {
        "tag": truth.tag,
        "clauses": [{"text": clause.text, "passed": clause.passed} for clause in verdict.clauses],
        "score": verdict.score,
        "passed": verdict.passed,
        "chance": chance(truth),
    }


def figures(rows: Rows) -> dict[str, Any]:
    """Summarise the score rows as the numbers of prompts and images, and the accuracy if it is known.

    The accuracy is the fraction of images in which every clause holds. It is given overall and for each kind
    of prompt, together with the chance level.
    """
    counted = {"prompts": len({row["prompt"] for row in rows}), "pictures": len(rows)}
    scored = [row for row in rows if row["tag"] is not None]
    if not scored:
        return counted
    by_tag: dict[str, list[dict[str, Any]]] = {}
    for row in scored:
        by_tag.setdefault(row["tag"], []).append(row)
    return counted | {
        "accuracy": {tag: _mean(mine, "passed") for tag, mine in by_tag.items()},
        "interval": {tag: found for tag, mine in by_tag.items() if (found := _interval(mine))},
        "chance": {tag: _mean(mine, "chance") for tag, mine in by_tag.items()},
        "samples": {tag: len(mine) for tag, mine in by_tag.items()},
        "overall_accuracy": _mean(scored, "passed"),
        "overall_chance": _mean(scored, "chance"),
        "clause_accuracy": _mean(scored, "score"),
    }


def _interval(rows: Rows) -> list[float] | None:
    """Return the 95% Wilson interval of the fraction of correct images.

    Return None if a prompt has several images, because their results are not independent.
    """
    if len({row["prompt"] for row in rows}) < len(rows):
        return None
    found = binomtest(sum(row["passed"] for row in rows), len(rows)).proportion_ci(method="wilson")
    return [float(found.low), float(found.high)]


def _mean(rows: Rows, column: str) -> float:
    return sum(float(row[column]) for row in rows) / len(rows)


def _show(output: Output, rows: Rows, summary: dict[str, Any], stage: str, report: Reporter) -> None:
    """Store a grid of samples for each kind of prompt, with one row per prompt.

    If the images were scored, also store an accuracy chart and a sheet of the worst failures.
    """
    image = partial(_image, output)
    for tag, group in groupby(sorted(rows, key=_tag), key=_tag):
        mine, kind = list(group), tag.replace("_", " ")
        grid = []
        for _, samples in islice(groupby(mine, key=lambda row: PurePosixPath(row["path"]).parent), SHOWN):
            same = list(samples)
            grid.append(SampleRow(same[0]["prompt"], list(map(image, same)), [row["passed"] for row in same]))
        title = f"{stage}: {len(mine)} samples"
        if tag:
            right = sum(row["passed"] for row in mine)
            title = f"{stage}, {kind}: {right} of {len(mine)} match their prompt"
        name = f"samples {kind}".strip()
        report.picture(name, output.picture(name.replace(" ", "-"), sample_grid(grid, title=title)))
    if "accuracy" in summary:
        png = bar_chart(
            summary["accuracy"],
            f"{stage}: images that match their prompt",
            unit="accuracy (marker: chance)",
            reference=summary["chance"],
        )
        report.picture("accuracy", output.picture("accuracy", png))
    wrong = sorted((row for row in rows if row["passed"] is False), key=lambda row: row["score"])[:SHOWN]
    if wrong:
        title = f"{stage}: the images that match their prompt least"
        sheet = contact_sheet(list(map(image, wrong)), [row["prompt"] for row in wrong], title=title)
        report.picture("worst", output.picture("worst", sheet))


def _show_scales(
    spec: JobSpec[EvaluateSettings], output: Output, cases: Sequence[Case], report: Reporter
) -> None:
    """Store a sheet that shows, for a few prompts, the first image as decoded after each scale."""
    generator, strips = replace(_load(spec), show_scales=True), []
    # A CPU takes seconds for each image of a published autoencoder, and every scale needs one.
    is_slow = generator.tokenizer.config.autoencoder and generator.map_images
    shown = cases[:: math.ceil(len(cases) / (2 if is_slow else FOLLOWED_SHOWN))]
    for case, strip in _generate(generator, spec, shown, 1):
        strips.append(SampleRow(case.prompt, strip, [None] * len(strip)))
    report.picture("scales", output.picture("scales", sample_grid(strips, title="Decoded after each scale")))


def _show_steps(output: Output, rows: Rows, stage: str, report: Reporter) -> None:
    """Store a sheet of how the images of fixed prompts and seeds change during training.

    If the images were scored, also store a chart of the accuracy at each checkpoint.
    """
    prompts = list(dict.fromkeys(row["prompt"] for row in rows))
    grid = []
    for prompt in prompts[:: math.ceil(len(prompts) / FOLLOWED_SHOWN)]:
        same = [row for row in rows if row["prompt"] == prompt]
        passed = [row["passed"] for row in same]
        grid.append(SampleRow(prompt, [_image(output, row) for row in same], passed))
    by_step = {step: list(group) for step, group in groupby(rows, key=itemgetter("step"))}
    names = [f"step {step:,}" if step else "end" for step in by_step]
    sheet = sample_grid(grid, title=f"{stage}: after {', '.join(names)}")
    report.picture("over training", output.picture("over-training", sheet))
    if rows[0]["passed"] is not None:
        shares = [_mean(group, "passed") for group in by_step.values()]
        title = f"{stage}: accuracy on {len(prompts)} prompts"
        png = bar_chart(dict(zip(names, shares, strict=True)), title, unit="accuracy")
        report.picture("accuracy over training", output.picture("accuracy-over-training", png))


def _image(output: Output, row: Mapping[str, Any]) -> Image.Image:
    return Image.open(io.BytesIO(storage.read_bytes(storage.join(output.uri, row["path"]))))


def _tag(row: dict[str, Any]) -> str:
    return row["tag"] or ""
