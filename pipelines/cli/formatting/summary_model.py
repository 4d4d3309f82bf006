"""Describe a run's last trained model for the run's summary: main metrics, samples and a prompt to try."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, read_manifest, read_table
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.jobs.evaluate.tasks.settings import TASKS
from nextscale.pipelines.api.first_samples import sample_grid_of
from nextscale.pipelines.api.result_lines import describe_training, format_count
from nextscale.pipelines.api.suggested_commands import shorten_path
from nextscale.pipelines.cli.formatting.summary_families import describe_families, list_task_commands

if TYPE_CHECKING:
    from nextscale.assets.planner.plan import StageResult
    from nextscale.jobs.recipe import Recipe
    from nextscale.pipelines.api.build import RunResult

FEW_HELD_OUT = 30
"""The number of held-out examples below which the summary calls a score a rough estimate."""

_FIXED, _FAMILIES = "fixed_prompts", "families"
_MAIN_METRICS = {
    "fid": "lower is nearer to the training images",
    "frechet_distance": "lower is nearer to the training images",
    "cosine": "higher matches the prompt better",
    "copy": "the share that repeats a training image",
}
_TASK_COLUMNS = {"chance": "chance", "before": "before", "after": "after", "control": "with a wrong input"}
_SHOWN_SCORES = 3
_LONGEST_PROMPT = 100
_ANY_PROMPT = "describe an image here"


@dataclass(frozen=True)
class TrainingSummary:
    """A finished transformer training, with the latest evaluations of its stage or of earlier stages."""

    recipe: Recipe
    stage: str
    folder: str
    evaluations: Mapping[str, StageResult]
    """The results of the evaluations by kind, which is the last part of the asset key, such as `metrics`."""
    packs: StageResult | None = None

    @property
    def name(self) -> str:
        """The model's name, in the form that `--model` accepts."""
        return name_of(self.folder)

    def describe_training(self) -> str:
        """Return a line on the training's steps, and on its losses or rewards."""
        metadata = read_manifest(self.folder).metadata
        caution = _describe_held_out(self.packs) if "loss/held_out" in metadata["last"] else ""
        return f"training: {describe_training(self.folder, metadata)}{caution}"

    def describe_tasks(self) -> list[str]:
        """Return a table of each task's accuracy as lines, or none if the tasks were not scored."""
        result = None if TASKS in self.recipe.benchmarks else self.evaluations.get(TASKS)
        scores = read_manifest(result.folder).metadata[TASKS] if result else []
        if not scores:
            return []
        columns = {key: title for key, title in _TASK_COLUMNS.items() if key in scores[0]}
        heading = f"accuracy on {scores[0]['examples']:,} new tests"
        lines = ["  ".join([heading, *columns.values()])]
        for one in scores:
            cells = (f"{one[key]:>{len(title)}.0%}" for key, title in columns.items())
            lines.append("  ".join(["", one["task"].ljust(len(heading) - 2), *cells]))
        start = self.recipe.model.pretrained or next(iter(self.recipe.stages.values())).start_from
        if not start and (tokenizer := self.recipe.tokenizer.pretrained):
            lines.append(
                f"the transformer began with random weights; the image tokenizer is that of {tokenizer}"
            )
        return lines

    def describe_families(self, verbose: bool) -> list[str]:
        """Return the lines on each family's held-out loss, or none if the families were not evaluated."""
        result = self._families
        return list(describe_families(result.folder, result.asset.split("/")[1], verbose)) if result else []

    @property
    def _families(self) -> StageResult | None:
        return None if _FAMILIES in self.recipe.benchmarks else self.evaluations.get(_FAMILIES)

    def list_scores(self) -> Iterator[str]:
        """Yield lines with the scores of the fixed prompts, the metrics and each benchmark."""
        for kind, result in self.evaluations.items():
            figures, stage = read_manifest(result.folder).metadata, result.asset.split("/")[1]
            if kind in self.recipe.benchmarks:
                text = _benchmark(result.folder)
            else:
                text = {_FIXED: _accuracy, "metrics": _metrics}.get(kind, lambda _: "")(figures)
            if text:
                yield from f"{kind}{'' if stage == self.stage else f' after {stage}'}: {text}".splitlines()

    def samples(self) -> str | None:
        """Return the URI of a grid of images generated for the fixed prompts, or None."""
        fixed = self.evaluations.get(_FIXED)
        return sample_grid_of(fixed.folder) if fixed else None

    def find_image(self, kind: str) -> str | None:
        """Return the URI of the image of the evaluation `overview` or `tasks`, or None."""
        result = self.evaluations.get(kind)
        return Output(result.folder).pictures().get(kind) if result else None

    def find_sheet(self) -> str | None:
        """Return the URI of one family's sheet of held-out examples, or None."""
        sheets = Output(self._families.folder).pictures() if self._families else {}
        return min(sheets.values(), default=None)

    def list_task_commands(self, image: str | None = None) -> Iterator[tuple[str, list[str]]]:
        """Yield a label and a `generate` command for each evaluated task besides text-to-image.

        GRPO trains only on captions, so these commands name the stage that was evaluated. `image` replaces
        the input images of the examples.
        """
        if not (result := self._families):
            return
        stage = result.asset.split("/")[1]
        for label, arguments in list_task_commands(result.folder, image):
            yield label, [*arguments, *([] if stage == self.recipe.trainings[-1] else ["--stage", stage])]

    def prompt(self) -> str:
        """Return an example prompt for the suggested `generate` command.

        It is the first evaluation prompt that is short, plain text and not like an option, else a
        placeholder.
        """
        prompts = []
        if fixed := self.evaluations.get(_FIXED):
            table = read_table(storage.join(fixed.folder, "data/scores.parquet"), ["prompt"])
            prompts = table["prompt"].to_pylist()
        usable = (one for one in prompts if one[:1].isalnum() and one.isprintable() and "<" not in one)
        return next((one for one in usable if len(one) <= _LONGEST_PROMPT), _ANY_PROMPT)


def last_trained(made: RunResult) -> TrainingSummary | None:
    """Return the last trained stage among a run's outputs with its evaluations, or None if there is none."""
    folders = {one.asset: one.folder for one in made.outputs}
    stages = [stage for stage in made.recipe.trainings if f"training/{stage}" in folders]
    if not stages:
        return None
    evaluations = {
        one.asset.rpartition("/")[2]: one
        for stage in stages
        for one in made.outputs
        if one.asset.startswith(f"evaluation/{stage}/")
    }
    packs = next((one for one in made.outputs if one.asset == f"packs/{stages[-1]}"), None)
    return TrainingSummary(made.recipe, stages[-1], folders[f"training/{stages[-1]}"], evaluations, packs)


def tokenizer_lines(outputs: Sequence[StageResult]) -> Iterator[str]:
    """Yield summary lines with the image tokenizer's PSNR and reconstruction grid, if it was evaluated."""
    for result in (one for one in outputs if one.asset == "evaluation/tokenizer"):
        folder = result.folder
        figures = read_manifest(folder).metadata
        levels: dict[str, Any] = next(
            (figures[stage] for stage in ("decoder", "joint", "pixel") if stage in figures), {}
        )
        scores = [f"{row['psnr']:.1f} dB at level {name}" for name, row in levels.items() if row.get("psnr")]
        if scores:
            yield f"tokenizer: PSNR {', '.join(scores)} ({_describe_sample(result.counts.kept, 'image')})"
        if grids := [uri for name, uri in Output(folder).pictures().items() if name.startswith("recon")]:
            yield f"reconstructions: {shorten_path(grids[0])}"


def _describe_held_out(packs: StageResult | None) -> str:
    """Return a caution with the number of held-out documents if there are few, else an empty string."""
    documents = packs.counts.rejected.get("held_out", 0) if packs else 0
    return f" ({_describe_sample(documents, 'held-out document')})" if 0 < documents < FEW_HELD_OUT else ""


def _describe_sample(number: int, noun: str) -> str:
    """Format the size of an evaluation set, with a caution if it is small."""
    count = format_count(number, noun)
    return f"only {count}, so a rough estimate" if number < FEW_HELD_OUT else count


def _accuracy(figures: Mapping[str, Any]) -> str:
    if "overall_accuracy" not in figures:  # Only rendered scenes have a ground truth.
        return ""
    chance = f" (chance: {figures['overall_chance']:.0%})" if "overall_chance" in figures else ""
    return f"{figures['overall_accuracy']:.0%} of {figures['pictures']:,} images match their prompt{chance}"


def _metrics(figures: Mapping[str, Any]) -> str:
    """Format the main generation metrics, one per line with its meaning.

    The scores for held-out captions are preferred. A small dataset may have none, and then other prompts
    count.
    """
    from nextscale.jobs.evaluate.metrics_table import _ROWS, CHANCE, HELD_OUT, OWN, REAL, TRAINING

    def explained(score: str, value: float) -> str:
        title, form = _ROWS[score]
        others = {"real images": figures["scores"].get(REAL), "chance": figures["scores"].get(CHANCE)}
        known = [f"{name} {one[score]:{form}}" for name, one in others.items() if one and score in one]
        beside = f" ({', '.join(known)})" if known else ""
        return f"  {title} {value:{form}}{beside}: {_MAIN_METRICS[score]}"

    sets = {HELD_OUT: "held-out captions", TRAINING: "training captions", OWN: "your prompts"}
    for name, prompts in sets.items():
        scores = figures["scores"].get(name) or {}
        if shown := [explained(one, scores[one]) for one in _MAIN_METRICS if one in scores]:
            size = f" ({_describe_sample(scores['images'], 'image')})" if "images" in scores else ""
            return "\n".join([f"on {prompts}{size}", *shown])
    return ""


def _benchmark(folder: str) -> str:
    """Format a benchmark's main scores with their 95% intervals, followed by any caveats."""
    from nextscale.jobs.benchmarks.summary import read_summary

    summary = read_summary(folder)
    parts = [", ".join(f"{name} {summary.scores[name]}" for name in summary.main[:_SHOWN_SCORES])]
    if unscored := summary.counts.total - summary.counts.kept:
        parts.append(f"{unscored:,} of {summary.counts.total:,} images have no score")
    if summary.judge:
        parts.append(f"judge: {summary.judge}")
    if summary.not_comparable:
        parts.append("not comparable with the paper")
    return "; ".join(filter(None, parts))
