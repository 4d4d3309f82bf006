"""Compare the model before and after GRPO by every reward. This is the job of `evaluation/rl/rewards`.

Both models generate from the same training prompts with the same seeds, which no rollout has used. The images
therefore form pairs, and the interval of a reward's change comes from the differences within the pairs.

All images are generated first, with one model in memory at a time. The reward models are loaded afterwards.

Shapes: N pairs of images.
"""

from __future__ import annotations

import io
import math
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from itertools import groupby, islice
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from PIL import Image
from scipy import stats

from nextscale.infra.files import storage
from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import UNAVAILABLE, Manifest, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import SampleRow, sample_grid
from nextscale.jobs.common.charts.style import PAPER
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.training.reporting.publish import REWARD
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.reinforce.groups import order_of
from nextscale.jobs.reinforce.policy import find_start
from nextscale.jobs.reinforce.prompts import Prompt, read_prompts
from nextscale.jobs.reinforce.reward_encoders import RewardEncoders, find_semantic_encoder
from nextscale.jobs.reinforce.rewards import Judge, missing, open_judge, score
from nextscale.jobs.reinforce.settings import COMPARED_AT_ONCE, TRAINING, CompareSettings
from nextscale.model.inference.batch_size import merge_units
from nextscale.model.inference.generator import Generator, sample_seeds
from nextscale.model.inference.outputs import images, png_bytes
from nextscale.model.transformer.generation.writer import Request

SIDES = BEFORE, AFTER = "before", "after"

SCORES = "data/scores.parquet"

SCORES_SCHEMA = pa.schema(
    [
        ("pair", pa.int32()),
        ("model", pa.string()),
        ("prompt", pa.string()),
        ("seed", pa.int64()),
        ("path", pa.string()),
    ]
)
"""The first columns of the table of scores. A column `reward/<name>` follows for each reward."""

_SHOWN_PROMPTS, _SHOWN_SEEDS = 8, 4
"""The maximum number of prompts, and of seeds per prompt, on the sheet."""

Scores = dict[str, dict[str, list[float | None]]]
"""The score of each image in the order of the pairs, by reward name and side. A missing score is None."""


@dataclass(frozen=True)
class Pair:
    """A prompt and a seed, from which each of the two models generates one image."""

    number: int
    prompt: Prompt
    seed: int

    def path(self, side: str) -> str:
        """Return the path of one model's image, relative to the output folder."""
        return f"data/{side}/{self.number:06d}.png"


def run(spec: JobSpec[CompareSettings], report: Reporter) -> Manifest:
    """Generate and score the pairs of images, and commit each reward's mean change with its interval.

    Raises:
        UserError: a model, a prompt or a reward model is unusable.
    """
    section, output = spec.settings.training.reinforcement, Output(spec.output)
    pairs = _choose_pairs(spec)
    batches = [pairs[start : start + COMPARED_AT_ONCE] for start in range(0, len(pairs), COMPARED_AT_ONCE)]
    # This one process gets the cores that the training's workers had together.
    with computing_on(min(section.workers * section.threads, os.cpu_count() or 1)):
        files = [
            file for side in SIDES for one in _generate(spec, side, batches, report) for file in one.files
        ]
        release_freed_memory()
        scores, distances, failed = _score(spec, batches, report)
    changes = {
        name: {"weight": reward.weight}
        | measure_change(*(np.array(scores[name][side], np.float64) for side in SIDES))
        for name, reward in section.rewards.items()
    }
    report.picture("before-and-after", output.picture("before-and-after", _render_sheet(spec.output, pairs)))
    counts = Counts(total=len(files), kept=len(files))
    files.append(output.publish_table(SCORES, _tabulate(pairs, scores)))
    metadata = {"rewards": changes, UNAVAILABLE: [f"reinforcement.rewards.{name}" for name in failed]}
    if variety := _average_distances(distances):
        metadata["variety"] = variety
    return commit(spec, files, counts, metadata)


def measure_change(before_N: npt.NDArray[np.float64], after_N: npt.NDArray[np.float64]) -> dict[str, float]:
    """Return the mean scores of paired images, their difference, and its 95% interval from Student's t.

    A pair with a NaN is left out. With fewer than two complete pairs, only their number is returned.
    """
    is_complete_N = np.isfinite(before_N) & np.isfinite(after_N)
    if (count := int(is_complete_N.sum())) < 2:
        return {"pairs": count}
    before_N, after_N = before_N[is_complete_N], after_N[is_complete_N]
    differences_N = after_N - before_N
    mean = float(differences_N.mean())
    margin = float(stats.t.ppf(0.975, count - 1) * differences_N.std(ddof=1) / math.sqrt(count))
    means = {BEFORE: float(before_N.mean()), AFTER: float(after_N.mean()), "difference": mean}
    return {"pairs": count, **means, "low": mean - margin, "high": mean + margin}


def _average_distances(distances: Scores) -> dict[str, dict[str, float]]:
    """Return the variety before and after, for each reward that has embedded several images of a prompt."""
    changes = {
        name: measure_change(*(np.array(by_side[side], np.float64) for side in SIDES))
        for name, by_side in distances.items()
    }
    # The interval is left out, because the distances within a prompt are not independent.
    return {name: {side: one[side] for side in SIDES} for name, one in changes.items() if BEFORE in one}


def _choose_pairs(spec: JobSpec[CompareSettings]) -> list[Pair]:
    """Spread the samples evenly over the training prompts, or over a random subset if there are too many."""
    settings = spec.settings
    prompts = read_prompts(settings.training, settings.training_seed, spec.inputs, spec.ancestors)
    order = np.random.default_rng(spec.seed).permutation(len(prompts))
    order = order[: max(1, settings.samples // settings.samples_per_prompt)]
    # Pairs with the same prompt are adjacent, so that the reward models score their images together.
    chosen = [prompts[place] for place in np.sort(np.resize(order, settings.samples))]
    # The seeds of rollouts are derived from "<seed>/<round>-<place>", so this prefix gives other seeds.
    return [
        Pair(number, prompt, sample_seeds(f"compare/{spec.seed}", prompt.text, 1, number)[0])
        for number, prompt in enumerate(chosen)
    ]


def _generate(
    spec: JobSpec[CompareSettings], side: str, batches: Sequence[Sequence[Pair]], report: Reporter
) -> list[Receipt]:
    """Generate one model's images for the batches that have no receipt, and return all receipts in order."""
    output, load = Output(spec.output), cache(partial(_load_model, spec, side))
    units, finished = {f"{side}-{batch[0].number:06d}": batch for batch in batches}, output.receipts()
    pending = [unit for unit in units if unit not in finished]
    on_gpu = load().choose_batch(spec.settings.sampling) if pending else None
    for together in merge_units(pending, lambda unit: len(units[unit]), on_gpu):
        left = iter(
            _generate_batch(load(), [pair for unit in together for pair in units[unit]], spec.settings)
        )
        for unit in together:
            files = tuple(
                output.publish(pair.path(side), png_bytes(next(left), {"prompt": pair.prompt.text}))
                for pair in units[unit]
            )
            counts = Counts(total=len(files), kept=len(files))
            finished[unit] = output.finish_unit(Receipt(unit=unit, files=files, counts=counts))
            report.progress(
                units[unit][-1].number + 1, spec.settings.samples, f"images generated {side} GRPO"
            )
    return [finished[unit] for unit in units]


def _load_model(spec: JobSpec[CompareSettings], side: str) -> Generator:
    training = spec.settings.training
    return load_generator(
        find_start(training.reinforcement, spec.inputs) if side == BEFORE else only_input(spec, TRAINING),
        only_input(spec, "tokenizer/decoder"),
        training.level,
        training.model.text_tokenizer,
        device=job_device(spec),
        inference=spec.inference,
    )


def _generate_batch(
    generator: Generator, batch: Sequence[Pair], settings: CompareSettings
) -> list[Image.Image]:
    """Generate one image for each pair. The images of an edit have the aspect ratio of its input image."""
    orders = []
    for prompt, pairs in groupby(batch, lambda pair: pair.prompt):
        # A GPU encodes and reads a prompt's input images once for all seeds. A CPU would round differently.
        shared = order_of(generator, prompt, 0) if generator.on_gpu else None
        orders += [replace(shared or order_of(generator, prompt, 0), seed=pair.seed) for pair in pairs]
    requests = [Request(seed=one.seed, context=one.context, schedule=one.schedule) for one in orders]
    if generator.on_gpu:
        return [images(parts)[0] for parts in generator.complete_each(requests, settings.sampling)]
    generated = []
    for schedule, some in groupby(requests, lambda request: request.schedule or generator.schedule):
        written = replace(generator, schedule=schedule).complete(list(some), settings.sampling, "")
        generated += [image for parts in written for image in images(parts)]
    return generated


def _score(
    spec: JobSpec[CompareSettings], batches: Sequence[Sequence[Pair]], report: Reporter
) -> tuple[Scores, Scores, list[str]]:
    """Score all images with every reward. A work unit is one reward's scores for one batch of one model.

    Returns:
        The scores, each image's distance to the other images of its prompt and batch, and the names of the
        rewards that failed on every image, such as a server that is down. The receipts of those rewards are
        removed, so that the next run tries again.
    """
    training, output, runner = spec.settings.training, Output(spec.output), Runner.of(spec)
    rewards, finished = training.reinforcement.rewards, output.receipts()
    encoders = RewardEncoders(runner, find_semantic_encoder(training, spec.inputs))
    judge_of = cache(lambda name: open_judge(name, rewards[name], training.vlm, runner, encoders))
    scores: Scores = {name: {side: [] for side in SIDES} for name in rewards}
    distances: Scores = {name: {side: [] for side in SIDES} for name in rewards}
    receipts: dict[str, list[Receipt]] = {name: [] for name in rewards}
    for batch in batches:
        for side in SIDES:
            # The units are numbered, because a reward's name need not be usable in a file name.
            units = {
                name: f"scores-{n}-{side}-{batch[0].number:06d}" for n, name in enumerate(sorted(rewards))
            }
            pending = {name: judge_of(name) for name, unit in units.items() if unit not in finished}
            for name, found in _score_batch(pending, spec.output, side, batch).items():
                receipt = Receipt(unit=units[name], files=(), counts=Counts(), metadata=found)
                finished[units[name]] = output.finish_unit(receipt)
            for name, unit in units.items():
                receipts[name].append(finished[unit])
                scores[name][side] += finished[unit].metadata["scores"]
                distances[name][side] += finished[unit].metadata.get("distances", [None] * len(batch))
        report.progress(batch[-1].number + 1, spec.settings.samples, "pairs scored")
    failed = []
    for name, own in receipts.items():
        if problem := next((one.metadata["problem"] for one in own if one.metadata["problem"]), None):
            report.log(f"reward {name}: some images have no score ({problem})")
            if all(value is None for side in SIDES for value in scores[name][side]):
                failed.append(name)
                for receipt in own:
                    output.forget_unit(receipt.unit)
    return scores, distances, failed


def _score_batch(
    judges: Mapping[str, Judge], output: str, side: str, batch: Sequence[Pair]
) -> dict[str, dict[str, Any]]:
    """Return, by reward name, the `scores` and `distances` of one model's images, and the first `problem`."""
    found: dict[str, dict[str, Any]] = {
        name: {"scores": [], "distances": [], "problem": ""} for name in judges
    }
    for prompt, pairs in groupby(batch if judges else (), lambda pair: pair.prompt):
        loaded = [_read_image(output, pair.path(side)) for pair in pairs]
        for name, judge in judges.items():
            for one in score(judge, prompt, loaded) or missing("", len(loaded)):
                found[name]["scores"].append(None if math.isnan(one.value) else one.value)
                found[name]["distances"].append(one.distance)
                found[name]["problem"] = found[name]["problem"] or one.problem
    return found


def _read_image(output: str, path: str) -> Image.Image:
    return Image.open(io.BytesIO(storage.read_bytes(storage.join(output, path)))).convert("RGB")


def _tabulate(pairs: Sequence[Pair], scores: Scores) -> pa.Table:
    """Build the table of scores, which has one row per image."""
    rows = [
        dict(
            zip(
                SCORES_SCHEMA.names,
                (one.number, side, one.prompt.text, one.seed, one.path(side)),
                strict=True,
            )
        )
        | {REWARD + name: by_side[side][one.number] for name, by_side in scores.items()}
        for one in pairs
        for side in SIDES
    ]
    schema = pa.schema([*SCORES_SCHEMA, *((REWARD + name, pa.float64()) for name in scores)])
    return pa.Table.from_pylist(rows, schema)


def _render_sheet(output: str, pairs: Sequence[Pair]) -> bytes:
    """Render the first pairs of the first prompts, with the earlier model's images on the left."""
    rows, gap = [], Image.new("RGB", (1, 1), PAPER)
    for prompt, some in islice(groupby(pairs, lambda pair: pair.prompt), _SHOWN_PROMPTS):
        shown = list(islice(some, _SHOWN_SEEDS))
        before, after = ([_read_image(output, pair.path(side)) for pair in shown] for side in SIDES)
        rows.append(SampleRow(prompt.text, [*before, gap, *after], [None] * (2 * len(shown) + 1)))
    return sample_grid(rows, title="The same fresh seeds before (left) and after (right)")
