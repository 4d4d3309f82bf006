"""Score every image of a benchmark, and aggregate the scores as the benchmark's authors do.

This is the job `evaluation/<stage>/<benchmark>`. The intervals come from the Bayesian bootstrap (Rubin 1981).
It resamples prompts rather than images, because the images of one prompt tend to be right or wrong together.
A prior of half a prompt at each bound of the score keeps an interval from collapsing when all prompts agree.
For a fraction, this gives Jeffreys' interval.

Shapes: N prompts, R resamplings, of which the first is the original data.
"""

from __future__ import annotations

import json
import math
import re
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from statistics import fmean
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.catalogue import count
from nextscale.infra.outputs.manifest import MANIFEST, Manifest, Output, digest, read_manifest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.benchmarks.prompts import Prompts, read_prompts
from nextscale.jobs.benchmarks.scorers import Answer, Query, ask_once, identity
from nextscale.jobs.benchmarks.settings import Judge, PluginScorer, ScorerSettings, ScoreSettings
from nextscale.jobs.benchmarks.suite import (
    OVERALL,
    Answers,
    Case,
    Means,
    Suite,
    UnusableError,
    Values,
    load_suite,
)
from nextscale.jobs.benchmarks.summary import SCORES, Score, Summary, earlier_alike, publish_summary, worst
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.curate.show import show

DRAWN = "data/drawn.json"
"""The path of the file with the generation settings, within the output that holds the images."""

RESAMPLINGS = 4000
DETECTABLE = 2.8
"""The difference, in standard errors, that a test detects with 80% power at a significance level of 5%."""

SCHEMA = pa.schema(
    [
        *((name, pa.string()) for name in ("id", "group", "prompt", "path", "status", "reason")),
        ("sample", pa.int32()),
        ("score", pa.float64()),
        ("perfect", pa.bool_()),
        ("answers", pa.list_(pa.string())),
        ("values", pa.list_(pa.list_(pa.float64()))),
        ("judge", pa.string()),
    ]
)
"""The schema of the score table, which has a row for each image, ordered by prompt."""

Row = dict[str, Any]
Floats = npt.NDArray[np.float64]


def picture_path(case: int, sample: int) -> str:
    """Return the path of a generated image within its output, from its prompt's and sample's numbers."""
    return f"data/{case:05d}/{sample}.png"


def run(spec: JobSpec[ScoreSettings], report: Reporter) -> Manifest:
    """Score a benchmark's images, and write all answers, the summary and a sheet of the worst images.

    The summary compares the scores with those of earlier stages.

    Raises:
        UserError: images are missing, or the scorer fails or has changed.
    """
    _, stage, name = spec.asset.split("/")
    given, drawn = only_input(spec, f"prompts/{name}"), only_input(spec, f"pictures/{stage}/{name}")
    prompts, how = read_prompts(given), json.loads(storage.read_bytes(storage.join(drawn, DRAWN)))
    suite, output = _suite(prompts, spec.settings), Output(spec.output)
    rows, version = _ask(prompts, how["samples"], _files(given) | _files(drawn), spec, report)
    of = {"prompts": read_manifest(given).hash[:12], "rewriter": prompts.rewriter, **how, "scorer": version}
    of["scorer's settings"] = digest(identity(spec.settings.scorer))[:12]
    if isinstance(spec.settings.scorer, PluginScorer):
        of["plug-in"] = of.pop("scorer")
    if prompts.protocol:
        of["protocol"] = prompts.protocol
    judge = version if isinstance(spec.settings.scorer, Judge) else None
    values = [row["values"] for row in rows]
    columns, changes = aggregate(suite, prompts.cases, values), {}
    if earlier := earlier_alike(spec, of):
        before = read_table(storage.join(list(earlier)[-1], SCORES), ["values"])["values"].to_pylist()
        changes = compare(suite, prompts.cases, before, values)
    counts = count(len(rows), ((row["status"], row["reason"]) for row in rows))
    summary = Summary(
        identity=of,
        table=suite.table,
        not_comparable=_differences(prompts, spec.settings.scorer, version, how["samples"])
        if suite.table
        else [],
        scores={column: score for column, one in columns.items() if (score := Score.between_quantiles(one))},
        changes=changes,
        needed=pictures_needed(float(columns[OVERALL][1:].std()), counts.kept, suite.bounds),
    )
    if failures := worst(rows):
        pictures = [decode(storage.read_bytes(storage.join(drawn, row["path"]))) for row in failures]
        labels = [f"score {row['score']:.3g}: {row['prompt']}" for row in failures]
        title = f"{name}, {stage}: lowest scores" + (f", judged by {judge}" if judge else "")
        sheet = contact_sheet(pictures, labels, title=title, label_lines=5)
        show(output, report, "worst", sheet)
    file = output.publish_table(
        SCORES, pa.Table.from_pylist([row | {"judge": judge} for row in rows], SCHEMA)
    )
    return publish_summary(spec, report, summary, [file], counts)


def _suite(prompts: Prompts, settings: ScoreSettings) -> Suite:
    suite = load_suite(prompts.kind)
    return (
        replace(suite, bounds=settings.scorer.bounds) if isinstance(settings.scorer, PluginScorer) else suite
    )


def aggregate(suite: Suite, cases: Sequence[Case], pictures: Sequence[Answers]) -> Means:
    """Compute each score column of a benchmark, as its value followed by its bootstrap resamplings [R].

    A column without any answers is NaN.

    Args:
        pictures: the answers about each image, ordered by prompt. All prompts have the same number of images.
    """
    samples = len(pictures) // len(cases)
    tallies: dict[str, Any] = defaultdict(lambda: np.zeros((len(cases), 2)))
    for number, case in enumerate(cases):
        for name, value in suite.tally(case, pictures[number * samples : (number + 1) * samples]):
            tallies[name][number] += value, 1
    # The seed is fixed, so two stages get the same weights, and their difference is a paired comparison.
    weights_RN = np.random.default_rng(0).exponential(size=(1 + RESAMPLINGS, len(cases)))
    weights_RN[0] = 1
    means, prompts = {}, {}
    for name, tally_N2 in tallies.items():
        # Use einsum, because the rounding of `@` depends on the number of threads.
        sums_R, counts_R = np.einsum("rn,nk->kr", weights_RN, tally_N2)
        means[name] = sums_R / counts_R
        # NaN propagates to the columns, and so marks the prompts that each column depends on.
        prompts[name] = np.where(tally_N2[:, 1], np.nan, 0)
    groups = list(dict.fromkeys(case.group for case in cases))
    marked = suite.columns(defaultdict(lambda: np.full(len(cases), np.nan), prompts), groups)
    columns = suite.columns(defaultdict(lambda: np.full(1 + RESAMPLINGS, np.nan), means), groups)
    return {
        name: _with_prior(values_R, weights_RN[:, np.isnan(marked[name])].sum(1), suite.bounds)
        for name, values_R in columns.items()
    }


def _with_prior(values_R: Floats, weights_R: Floats, bounds: tuple[float, float]) -> Floats:
    """Smooth a score's bootstrap resamplings with a prior of half a prompt at each end of its range.

    This keeps the confidence interval from collapsing when all prompts agree. The prior is added once per
    reported score, because priors per category would add up and bias the mean.
    """
    prior_R2 = np.random.default_rng(1).gamma(0.5, size=(1 + RESAMPLINGS, 2))
    prior_R2[0] = 0
    pull_R = (prior_R2 * (bounds - values_R[:, None])).sum(1) / (weights_R + prior_R2.sum(1))
    return np.asarray(values_R + pull_R)


def compare(
    suite: Suite, cases: Sequence[Case], before: Sequence[Answers], after: Sequence[Answers]
) -> dict[str, Score]:
    """Return the paired change in each score column, over the images that were fully scored both times."""
    both = [all(old) and all(new) for old, new in zip(before, after, strict=True)]
    old, new = (
        aggregate(
            suite, cases, [one if used else [None] * len(one) for one, used in zip(side, both, strict=True)]
        )
        for side in (before, after)
    )
    changes = {name: new[name] - old[name] for name in new}
    return {
        name: Score.around(one[0], one[1:].std()) for name, one in changes.items() if not np.isnan(one[0])
    }


def pictures_needed(error: float, pictures: int, bounds: tuple[float, float]) -> dict[str, int]:
    """Estimate how many images are needed to detect a difference between two independent scores.

    The result maps each difference to a number of images. It assumes that the prompts increase in proportion.

    Args:
        error: the standard error of a score that was measured on `pictures` images.
        bounds: the range of the score. The differences are 1%, 2% and 5% of this range.
    """
    differences = (
        [] if math.isnan(error) else [share * (bounds[1] - bounds[0]) for share in (0.01, 0.02, 0.05)]
    )
    return {f"{one:g}": math.ceil(2 * pictures * (DETECTABLE * error / one) ** 2) for one in differences}


def _files(folder: str) -> dict[str, tuple[str, str]]:
    """Verify the files of an input folder, and return the URI and checksum of each by its path."""
    files = read_manifest(folder).files
    if changed := Output(folder).changed(files):
        what = f"{len(changed):,} images are missing or damaged: {', '.join(changed[:5])}"
        raise UserError(what, folder, f"Remove its {MANIFEST} and run again, which regenerates them")
    return {file.path: (storage.join(folder, file.path), file.sha256) for file in files}


def _ask(
    prompts: Prompts,
    samples: int,
    files: dict[str, tuple[str, str]],
    spec: JobSpec[ScoreSettings],
    report: Reporter,
) -> tuple[list[Row], str]:
    pictures = [
        (case, sample, picture_path(n, sample))
        for n, case in enumerate(prompts.cases)
        for sample in range(samples)
    ]
    queries = [
        Query(
            f"{case.id}/{sample}/{number}",
            question,
            prompts.kind,
            [files[one] for one in (*case.pictures, path)],
        )
        for case, sample, path in pictures
        for number, question in enumerate(case.questions)
    ]
    answers, version = ask_once(queries, spec.settings.scorer, spec, report)
    suite, left = _suite(prompts, spec.settings), iter(answers)
    is_own = isinstance(spec.settings.scorer, PluginScorer)
    return [
        _row(suite, case, [next(left) for _ in case.questions], is_own) | {"sample": sample, "path": path}
        for case, sample, path in pictures
    ], version


def _row(suite: Suite, case: Case, answers: Sequence[Answer], is_own: bool) -> Row:
    values: list[Values | None] = []
    reason = next((answer.problem for answer in answers if answer.problem), None)
    for question, answer in zip(case.questions, answers, strict=True):
        try:
            values.append(None if answer.problem else suite.of(question).parse(answer.text))
        except UnusableError as error:
            values.append(None)
            reason = reason or str(error)
    own = (value for name, value in suite.tally(case, [values]) if name == case.group)
    score = None if reason else fmean(own)
    failed = reason == "unreachable" or (reason and is_own)
    return case.model_dump(include={"id", "group", "prompt"}) | {
        "status": "errored" if failed else "rejected" if reason else "kept",
        "reason": reason,
        "score": score,
        "perfect": None if score is None else math.isclose(score, suite.bounds[1]),
        "answers": [answer.text for answer in answers],
        "values": values,
    }


def _differences(
    prompts: Prompts, scorer: ScorerSettings | PluginScorer, version: str, samples: int
) -> list[str]:
    """List the ways in which this measurement differs from the protocol behind the paper's table."""
    suite, found = load_suite(prompts.kind), list(prompts.unofficial)
    if not re.fullmatch(suite.scorer, version.removeprefix("openai/")):
        found.append(f"another scorer, {version}")
    if isinstance(scorer, Judge) and (scorer.max_side < 2048 or scorer.temperature > 1):
        found.append("the judge's max_side or temperature")
    if samples < suite.samples:
        found.append(f"{samples} instead of {suite.samples} images per prompt")
    # The paper's GenEval table includes results with rewritten prompts, marked with a dagger.
    if prompts.rewriter and prompts.kind != "geneval":
        found.append("rewritten prompts")
    return found
