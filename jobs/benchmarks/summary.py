"""Summarise a stage's benchmark scores, and report them.

The report has a table that includes earlier stages and the paper's results, and a curve over the stages like
the paper's Figure 7.
"""

from __future__ import annotations

import csv
import re
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import numpy as np
import numpy.typing as npt
from matplotlib.ticker import EngFormatter
from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.benchmarks.suite import OVERALL
from nextscale.jobs.common.charts.style import BLUE, LINES, dress, encode_figure, new_figure

SUMMARY, REPORT, SCORES = "data/summary.json", "data/report.md", "data/scores.parquet"

Z = 1.96
"""The half-width of a 95% confidence interval, in standard errors."""

WORST = 24

_PAPER = Path(__file__).parent / "paper"
_PAPER_JUDGES = {6: "GPT-4o"} | dict.fromkeys(range(7, 12), "GPT-4.1")
"""The judge model that the paper used, by the number of the paper's table."""


class Score(Section):
    """A benchmark score, with its 95% confidence interval if one is known."""

    value: float
    interval: tuple[float, float] | None = None

    @classmethod
    def between_quantiles(cls, values_R: npt.NDArray[np.float64]) -> Self | None:
        """Build a score from a value followed by its bootstrap resamplings, or None if the value is NaN."""
        value, (low, high) = values_R[0], np.quantile(values_R[1:], [0.025, 0.975])
        return None if np.isnan(value) else cls(value=value, interval=(min(low, value), max(high, value)))

    @classmethod
    def around(cls, value: float, error: float) -> Self:
        """Build a score with a normal 95% interval, from a value and its standard error."""
        return cls(value=value, interval=(value - Z * error, value + Z * error))

    def __str__(self) -> str:
        return f"{self.value:.2f}" + (" ({:.2f} to {:.2f})".format(*self.interval) if self.interval else "")


class Summary(Section):
    """The results of one benchmark for one training stage."""

    identity: dict[str, Any]
    """Everything apart from the model that the benchmark's scores depend on.

    The scores of two stages are compared only if this value is the same for both.
    """
    table: int | None
    not_comparable: list[str]
    """The ways in which this measurement differs from the paper's, whose table has the number `table`."""
    scores: dict[str, Score]
    changes: dict[str, Score]
    """The change in each score since the last stage that was measured in the same way."""
    needed: dict[str, int] = Field(default={})
    """A mapping from a difference in the overall score to the number of images needed to detect it."""
    stage: str = ""
    tokens: int = 0
    """The total number of tokens that the recipe's trainings have processed, up to and including this stage.
    """
    counts: Counts = Counts()

    @property
    def judge(self) -> str | None:
        """The version of the judge model, or None if a detector, a script or a plug-in gave the scores."""
        scorer: str | None = self.identity.get("scorer")
        return None if scorer is None or re.fullmatch("verifier|(detector|official) .*", scorer) else scorer

    @property
    def main(self) -> list[str]:
        """The names of the headline scores, which are checked for regressions.

        This is the overall score if there is one, and otherwise the scores in the paper's table. If all
        scores were checked, one of them would often seem to fall by chance.
        """
        if OVERALL in self.scores:
            return [OVERALL]
        printed = paper_table(self.table)[0] if self.table else self.scores
        return [name for name in self.scores if name in printed]

    @property
    def regressions(self) -> list[str]:
        """A message for each headline score that has fallen significantly since the previous stage."""
        changes = ((name, one) for name, one in self.changes.items() if name in self.main)
        return [f"{name} changed by {one}" for name, one in changes if one.interval and one.interval[1] < 0]


def read_summary(folder: str) -> Summary:
    """Load the benchmark summary from the folder of a finished `evaluation/<stage>/<benchmark>` output."""
    return Summary.model_validate_json(storage.read_bytes(storage.join(folder, SUMMARY)))


def earlier_alike(spec: JobSpec[Any], identity: dict[str, Any]) -> dict[str, Summary]:
    """Return the summaries of earlier stages that were measured in the same way, by folder and in order."""
    return {folder: one for folder, one in _earlier(spec).items() if one.identity == identity}


def _earlier(spec: JobSpec[Any]) -> dict[str, Summary]:
    return {
        folder: read_summary(folder)
        for key, (folder,) in spec.inputs.items()
        if key.startswith("evaluation/")
    }


def paper_table(number: int) -> list[dict[str, str]]:
    """Return the rows of one of the paper's Tables 4 to 13.

    Each row has the `Model`, the scores as printed, and a `Slip` that describes any inconsistency in that
    row.
    """
    with (_PAPER / f"table-{number:02d}.csv").open(encoding="utf-8", newline="") as file:
        return list(csv.DictReader(file))


def worst(rows: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the rows of the lowest-scoring images, at most one per prompt, and excluding perfect scores."""
    best_first = sorted((row for row in rows if row["perfect"] is False), key=lambda row: -row["score"])
    return sorted({row["id"]: row for row in best_first}.values(), key=lambda row: row["score"])[:WORST]


@dataclass(frozen=True)
class Table:
    """A report table with notes: a row for each score, and a column for each stage and each paper model."""

    head: list[str]
    rows: list[list[str]]
    notes: list[str]

    def markdown(self) -> str:
        """Render the table and its notes as Markdown."""
        rows = (self.head, ["---"] * len(self.head), *self.rows)
        # Sanitise the cells, because users choose the names of groups and tasks, and servers those of models.
        lines = (f"| {' | '.join(' '.join(one.replace('|', '¦').split()) for one in row)} |" for row in rows)
        return "\n".join([*lines, "", *(f"- {note}" for note in self.notes), ""])


def tabulate(summaries: Sequence[Summary]) -> Table:
    """Build the report table of the last summary, comparable earlier stages and the paper's results."""
    last = summaries[-1]
    alike = [one for one in summaries if one.identity == last.identity]
    paper = [row for row in paper_table(last.table) if "NextFlow" in row["Model"]] if last.table else []
    columns: dict[str, Any] = {
        one.stage + "†" * bool(one.identity.get("rewriter")): one.scores for one in alike
    }
    if len(alike) > 1 and last.changes:
        columns[f"{last.stage} − {alike[-2].stage}"] = last.changes
    columns = {name + _marks(last.judge): scores for name, scores in columns.items()}
    marks = _marks(_PAPER_JUDGES.get(last.table or 0), bool(last.not_comparable))
    columns |= {f"paper: {row['Model']}{marks}": row for row in paper}
    names = dict.fromkeys(name for one in reversed(alike) for name in one.scores)
    rows = [[name, *(str(column.get(name, "")) for column in columns.values())] for name in names]
    notes = _notes(summaries) + [
        f"Inconsistency in the paper's row {row['Model']}: {row['Slip']}." for row in paper if row["Slip"]
    ]
    if any("†" in name for name in columns):
        notes.append("† With rewritten prompts.")
    return Table(["score (95% interval)", *columns], rows, notes)


def _marks(judge: str | None, not_comparable: bool = False) -> str:
    """Return the suffix for a heading of scores, such as ` (judge: GPT-4.1; not comparable)`."""
    marks = [f"judge: {judge}"] * bool(judge) + ["not comparable"] * not_comparable
    return f" ({'; '.join(marks)})" if marks else ""


def _notes(summaries: Sequence[Summary]) -> list[str]:
    last, notes = summaries[-1], []
    if last.not_comparable:
        notes.append(f"Not comparable with the paper: {'; '.join(last.not_comparable)}.")
    for one in summaries:
        if other := [
            name for name in one.identity | last.identity if one.identity.get(name) != last.identity.get(name)
        ]:
            notes.append(f"Left out: {one.stage}, which differs in {', '.join(other)}.")
            continue
        notes += [f"Warning: after {one.stage}, {fall}." for fall in one.regressions]
        failed = {"errored" if one.identity.get("plug-in") else "unreachable": one.counts.errored}
        if lost := [f"{n:,} {why}" for why, n in (one.counts.rejected | failed).items() if n]:
            notes.append(
                f"Images of {one.stage} without a score, out of {one.counts.total:,}: {', '.join(lost)}."
            )
    if untested := [name for name in last.main if not last.scores[name].interval]:
        notes.append(f"No confidence interval, so regressions cannot be detected: {', '.join(untested)}.")
    if last.needed:
        needs = ", ".join(f"{images:,} for {difference}" for difference, images in last.needed.items())
        notes.append(
            f"Based on {last.counts.kept:,} images. "
            f"Images needed to detect an overall difference between two models: {needs}."
        )
    told = ", ".join(f"{name} {value}" for name, value in last.identity.items() if value is not None)
    return [*notes, f"Measured with: {told}."]


def publish_summary(
    spec: JobSpec[Any], report: Reporter, summary: Summary, files: Sequence[FileEntry], counts: Counts
) -> Manifest:
    """Write a benchmark's summary, Markdown report and score curves, and commit the output's manifest."""
    output, (_, stage, name) = Output(spec.output), spec.asset.split("/")
    trainings = (
        read_manifest(folder) for key, (folder,) in spec.inputs.items() if key.startswith("training/")
    )
    tokens = sum(training.metadata.get("tokens_seen", 0) for training in trainings)
    summary = summary.model_copy(update={"stage": stage, "tokens": tokens, "counts": counts})
    alike = [*earlier_alike(spec, summary.identity).values(), summary]
    for column in summary.main:
        picture = re.sub(r"\W+", "-", f"curve {column.lower()}")
        curve = _curve(alike, column, f"{name}: {column}{_marks(summary.judge)}")
        report.picture(picture, output.picture(picture, curve))
    table = tabulate([*_earlier(spec).values(), summary])
    published = [
        output.publish(SUMMARY, summary.model_dump_json(indent=1).encode()),
        output.publish(REPORT, f"# {name}\n\n{table.markdown()}".encode()),
    ]
    figures: dict[str, Any] = {column: score.value for column, score in summary.scores.items()}
    figures |= {"regressions": summary.regressions, "not comparable": summary.not_comparable}
    figures["compared with"] = alike[-2].stage if summary.changes else None
    if summary.judge:
        figures["judge"] = summary.judge
    return commit(spec, [*files, *published], counts, figures)


def _curve(summaries: Sequence[Summary], column: str, title: str) -> bytes:
    """Plot one score over the training stages, with its intervals, and return the encoded chart.

    The stages are evenly spaced. On an axis of tokens, fine-tuning and reinforcement would fall on one point.
    """
    known = [one for one in summaries if column in one.scores]
    scores, figure = [one.scores[column] for one in known], new_figure(7.5, 3.4)
    axes = figure.add_subplot()
    axes.plot([score.value for score in scores], "o-", color=BLUE)
    for place, score in enumerate(scores):
        axes.vlines(place, *(score.interval or (score.value, score.value)), color=BLUE)
    axes.set_xticks(
        range(len(known)), [f"{one.stage}\n{EngFormatter(places=1)(one.tokens)}" for one in known]
    )
    axes.set_xlim(-0.5, len(known) - 0.5)
    dress(axes, title)
    axes.set_xlabel("stage, with cumulative training tokens", fontsize=9)
    axes.set_ylabel("score, with its 95% interval", fontsize=9)
    axes.grid(axis="y", color=LINES)
    return encode_figure(figure)
