"""This module declares the benchmark assets: the prompts, the generated images and their scores."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from pydantic import BaseModel

from nextscale.assets.checks import ANSWERED, CONSERVATION, Check, Published, Verdict, no_problems
from nextscale.assets.curate.vlm_stages import _resources
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train.training import GPUS
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.benchmarks.settings import (
    Benchmark,
    CanvasPromptSettings,
    DrawSettings,
    EditCanvas,
    LmmsEval,
    LmmsSettings,
    PluginBenchmark,
    PluginPromptSettings,
    PluginScorer,
    PromptSettings,
    ScoreSettings,
)
from nextscale.jobs.common.vlm.settings import SPEED_ONLY
from nextscale.jobs.recipe import Recipe

GROUP = "benchmarks"


def prompt_assets(recipe: Recipe) -> list[JobAsset]:
    """Return the assets that prepare the benchmarks' prompts, and the user's own EditCanvas samples.

    These assets need no curated data, so a wrong path or version is reported before any training starts.
    """
    made = {
        name: _asset(
            f"samples/{name}",
            "editcanvas.make",
            (),
            benchmark.make,
            f"Your images for {name}, each with an instruction that a model wrote.",
            checks=(CONSERVATION, ANSWERED, INTACT),
            thresholds={"vlm": SPEED_ONLY},
            resources=_resources(benchmark.make.vlm),
        )
        for name, benchmark in recipe.benchmarks.items()
        if isinstance(benchmark, EditCanvas) and benchmark.make
    }
    prompts = [
        _asset(
            f"prompts/{name}",
            "prompts",
            (made[name].key,) if name in made else (),
            _prompt_settings(benchmark),
            f"The prompts of {name}, with the scorer's questions for each.",
            checks=(INTACT,),
            thresholds={"rewriter": SPEED_ONLY},
            resources=_plugin_resources(benchmark),
        )
        for name, benchmark in recipe.benchmarks.items()
        if not isinstance(benchmark, LmmsEval)
    ]
    return [*made.values(), *prompts]


def _prompt_settings(benchmark: Benchmark | EditCanvas | PluginBenchmark) -> BaseModel:
    if isinstance(benchmark, EditCanvas):
        return _copy_fields(CanvasPromptSettings, benchmark, decisions=benchmark._decisions)
    if isinstance(benchmark, Benchmark):
        return _copy_fields(PromptSettings, benchmark)
    return _copy_fields(PluginPromptSettings, benchmark, plugin=_copy_fields(Plugin, benchmark))


def _copy_fields[S: BaseModel](kind: type[S], whole: BaseModel, **more: Any) -> S:
    """Build a settings object of type `kind` from the same-named fields of `whole`, and from `more`."""
    return kind(**{name: value for name, value in whole if name in kind.model_fields}, **more)


def _plugin_resources(benchmark: Benchmark | EditCanvas | PluginBenchmark) -> Resources:
    gpus = benchmark.gpus if isinstance(benchmark, PluginBenchmark) else 0
    return Resources(gpus=gpus, without_workers=True) if gpus else Resources()


def assets(recipe: Recipe, stage: str) -> Iterator[JobAsset]:
    """Yield the assets that generate and score each benchmark's images after a training stage.

    A score asset also reads the scores of earlier stages, to compare them with this stage's.
    """
    gpus = Resources(gpus=GPUS[recipe.device])
    own_gpu = Resources(gpus=gpus.gpus, without_workers=True)
    for name, benchmark in recipe.benchmarks.items():
        if stage not in (stages := recipe.benchmarked(name)):
            continue
        trainings = (f"training/{one}" for one in recipe.trainings[: recipe.trainings.index(stage) + 1])
        before = (*trainings, *(f"evaluation/{one}/{name}" for one in stages[: stages.index(stage)]))
        key, about = (
            f"evaluation/{stage}/{name}",
            f"The scores of {name} after {stage}, and after earlier stages.",
        )
        drawing = DrawSettings(
            level=recipe.levels[recipe.training(stage).level],
            text_tokenizer=recipe.model.text_tokenizer,
            sampling=benchmark.sampling or recipe.evaluation.sampling,
            **benchmark.model_dump(include={"samples", "think"}),
        )
        if isinstance(benchmark, LmmsEval):
            settings = LmmsSettings(benchmark=benchmark, drawing=drawing)
            yield _asset(
                key,
                "lmms",
                ("tokenizer/decoder", *before),
                settings,
                about,
                checks=(INTACT, NO_REGRESSION),
                thresholds={"benchmark": {"python", "stages"}},
                resources=own_gpu,
            )
            continue
        prompts, pictures = f"prompts/{name}", f"pictures/{stage}/{name}"
        inputs: tuple[str, ...] = (prompts, f"training/{stage}", "tokenizer/decoder")
        if benchmark.refine and recipe.diffusion:
            inputs += (recipe.diffusion.last,)
            drawing = drawing.model_copy(update={"refinement": recipe.diffusion.refinement})
        yield _asset(
            pictures,
            "draw",
            inputs,
            drawing,
            f"The images generated for {name} after {stage}.",
            checks=(INTACT,),
            resources=gpus,
        )
        scorer = (
            _copy_fields(PluginScorer, benchmark)
            if isinstance(benchmark, PluginBenchmark)
            else benchmark.scorer
        )
        resources = _plugin_resources(benchmark)
        if scorer.kind == "objects":
            resources = Resources(gpus=recipe._inference.gpus, without_workers=True)
        repository = getattr(benchmark, "repository", None) if scorer.kind == "official" else None
        yield _asset(
            key,
            "score",
            (pictures, prompts, *before),
            ScoreSettings(scorer=scorer, repository=repository, min_scored=benchmark.min_scored),
            about,
            checks=(SCORED, NO_REGRESSION),
            records_from=(pictures,),
            thresholds={"scorer": SPEED_ONLY, "min_scored": True},
            resources=own_gpu if repository else resources,
        )


def _asset(
    key: str, job: str, inputs: tuple[str, ...], settings: BaseModel, description: str, **more: Any
) -> JobAsset:
    function = f"nextscale.jobs.benchmarks.{job}:run"
    return JobAsset(key, GROUP, function, f"{GROUP}/{key}", inputs, lambda *_: settings, description, **more)


def _check_intact(output: Published) -> Verdict:
    files = output.manifest.files
    problems = [f"{path} is missing or damaged" for path in Output(output.folder).changed(files)]
    return no_problems(problems, f"{len(files):,} files match their checksums")


def _check_scored(output: Published) -> Verdict:
    rows = output.table("data/scores.parquet", ["id", "group", "reason"]).to_pylist()
    lost = [f"{row['id']} ({row['reason']})" for row in rows if row["reason"]]
    empty = {row["group"] for row in rows} - {row["group"] for row in rows if not row["reason"]}
    problems = []
    if len(rows) - len(lost) < output.settings.min_scored * len(rows):
        problems.append(f"{len(lost):,} of {len(rows):,} images have no score, such as {', '.join(lost[:3])}")
    problems += [f"no image in {group} has a score" for group in sorted(empty) if output.settings.min_scored]
    return no_problems(problems, f"{len(rows) - len(lost):,} of {len(rows):,} images have a score")


def _no_regression(output: Published) -> Verdict:
    figures = output.manifest.metadata
    before = figures["compared with"]
    fine = f"not significantly worse than {before}" if before else "no earlier stage is comparable"
    return no_problems([f"since {before}, {fall}" for fall in figures["regressions"]], fine)


INTACT = Check("files_intact", "Every file exists and matches its checksum.", _check_intact)
SCORED = Check(
    "enough_scored", "The scorer's answers are usable for at least `min_scored` of the images.", _check_scored
)
NO_REGRESSION = Check(
    "no_regression",
    "The score is not significantly below the previous stage's.",
    _no_regression,
    blocks=False,
)
