"""Compare the variants of a recipe, or any stored models, for `nextscale compare` and the web UI.

A comparison lists the settings that differ, and each metric's mean and standard deviation across seeds.
Stored models are also compared family by family, in `family_comparison.py`.
"""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from nextscale.assets.evaluate.metrics import held_out_fraction
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Place
from nextscale.infra.errors import UserError
from nextscale.jobs.common.training.reporting.run_files import name_of, weights_name
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.variants_section import BASELINE
from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.compared_metrics import Metric, SeedValues
from nextscale.pipelines.workspace.models.family_comparison import (
    Family,
    compare_families,
    summarise_verdicts,
)
from nextscale.pipelines.workspace.models.family_results import read_family_results
from nextscale.pipelines.workspace.models.held_out_losses import compare_held_out, have_other_tokenizers
from nextscale.pipelines.workspace.models.missing_evaluations import (
    MissingEvaluation,
    list_missing,
    locate_evaluations,
)
from nextscale.pipelines.workspace.models.resolve import choose_model, expand_name, stored_models
from nextscale.pipelines.workspace.models.run_metrics import FAMILY_CURVES, Curve, curves_of, scores_of
from nextscale.pipelines.workspace.models.series import FINAL_VALUES
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.variants import differences, runs_of

HOW_TO_READ = (
    "Mean ± standard deviation across seeds. Differences from the baseline are paired by seed, with a 95% "
    "t-interval; * marks an interval that excludes 0. Losses are in nats per token."
)


@dataclass(frozen=True)
class Variant:
    """One column of the comparison table: a variant's changed settings, finished seeds and models."""

    changes: dict[str, tuple[Any, Any]]
    """The settings that differ from the baseline, as `dotted key: (baseline's value, variant's value)`."""
    finished: list[int]
    """The seeds for which every asset is finished."""
    models: dict[int, str]
    """The name of the last finished model for each seed, in the form that `--model` accepts."""
    steps: list[tuple[str, int]] = field(default_factory=list)
    """For a stored model: the stage and the steps of each training that led to it, earliest first."""
    name: str = ""
    """For a stored model: the name that a user gave to it, with any `@<step>`."""
    note: str = ""
    """For a stored model: the user's note."""

    @property
    def described_steps(self) -> str:
        """The steps of the whole chain of trainings, such as `180 (pretrain 150, sft 30)`."""
        parts = ", ".join(f"{stage} {steps:,}" for stage, steps in self.steps)
        return f"{sum(steps for _, steps in self.steps):,}" + (f" ({parts})" if self.steps[1:] else "")

    @property
    def described(self) -> list[str]:
        """One line of text for each changed setting, with its new value and the baseline's value."""
        return [
            f"{key}: {format_yaml(new)}, instead of {format_yaml(old)}"
            for key, (old, new) in self.changes.items()
        ]


@dataclass(frozen=True)
class CurveSource:
    """The place where a compared curve is stored, from which a chart can read it at any resolution."""

    variant: str
    seed: int
    folder: str
    metric: str
    last_step: int | None
    """The step of the compared checkpoint, or None for the whole training."""


@dataclass(frozen=True)
class Comparison:
    """The finished results of a recipe's variants and seeds, side by side.

    In a comparison of stored models, each model is treated as a variant with one seed.
    """

    seeds: list[int]
    variants: dict[str, Variant]
    """The compared variants by name, with the baseline first."""
    metrics: list[Metric]
    curves: dict[str, dict[str, dict[str, dict[int, Curve]]]]
    """The training curves, indexed by asset key, curve name, variant and seed."""
    samples: dict[str, dict[str, str]]
    """The URIs of sample images, indexed by variant and prompt."""
    of_models: bool = False
    curve_sources: dict[str, dict[str, list[CurveSource]]] = field(default_factory=dict)
    """The sources of the training curves, indexed by asset key and curve name."""
    notes: list[str] = field(default_factory=list)
    """The sentences that say why some held-out losses are not comparable."""
    families: dict[str, Family] = field(default_factory=dict)
    """For stored models: each family's metrics and examples."""
    result_folders: dict[str, str] = field(default_factory=dict)
    """For stored models: the folder of the family evaluation, by model."""
    missing: dict[str, list[MissingEvaluation]] = field(default_factory=dict)
    """For stored models: the evaluations that each model lacks. Complete models are left out."""

    @property
    def computable(self) -> list[str]:
        """The models that lack an evaluation which can be computed."""
        return [name for name, some in self.missing.items() if not all(one.obstacle for one in some)]

    @property
    def how_to_read(self) -> str:
        """The note below the tables that explains how to read their numbers."""
        of_models = "Differences are from the first model. Losses are in nats per token."
        return f"{of_models if self.of_models else HOW_TO_READ} {FINAL_VALUES}"

    def list_verdicts(self, model: str) -> dict[str, str]:
        """Return the families and metrics in which a model is better or worse than the baseline."""
        return summarise_verdicts(self.families, model)

    def as_json(self) -> dict[str, Any]:
        """Return the seeds, variants and metrics as a JSON-serialisable dict, without curves and samples."""

        def described(sample: SeedValues | None) -> dict[str, Any] | None:
            names = ("values", "mean", "deviation", "interval")
            return {name: getattr(sample, name) for name in names} if sample else None

        metrics: dict[str, dict[str, Any]] = defaultdict(dict)
        for one in self.metrics:
            metrics[one.asset][one.name] = {
                variant: (described(sample) or {}) | {"difference": described(one.difference(variant))}
                for variant, sample in one.samples.items()
            }
        variants = {name: vars(one) for name, one in self.variants.items()}
        return {
            "seeds": self.seeds,
            "variants": variants,
            "metrics": dict(metrics),
            "notes": self.notes,
            "families": {name: one.as_json() for name, one in self.families.items()},
            "missing": {name: [vars(one) for one in some] for name, some in self.missing.items()},
        }


def compare(workspace: Workspace, models: Sequence[str] = (), *, with_curves: bool = True) -> Comparison:
    """Collect the stored results of the named models into a comparison.

    If no model is named, compare the variants and seeds of the home's recipe. If the recipe has only one run,
    compare all models in the home. Without `with_curves`, the result has only the sources of the curves,
    which saves time and memory for long trainings.

    Raises:
        UserError: the home has nothing to compare, a name is unknown, or a variant is no longer valid.
    """
    if workspace.recipe.has_several_runs and not models:
        return _of_variants(workspace, with_curves)
    found = choose_models(workspace, models)
    if len(found) < 2 and not models:
        fix = "Train again with other settings, or add `variants` or `seeds`: docs/reference/evaluation.md"
        raise UserError("the home has nothing to compare", workspace.home, fix)
    # A model is keyed by the name that a user gave it only if the caller used that name. Otherwise, naming a
    # model would change the keys that a script reads.
    by_label = {index for index, name in enumerate(models) if expand_name(workspace.home, name) != name}
    titles = [one.title if index in by_label else one.name for index, one in enumerate(found)]
    return _of_models(dict(zip(titles, found, strict=True)), with_curves)


def choose_models(workspace: Workspace, names: Sequence[str]) -> list[StoredModel]:
    """Return the named models of a home, finished or not. Without names, return all its models."""
    return [choose_model(workspace, name, None, finished=False) for name in names] or stored_models(workspace)


def _of_models(models: dict[str, StoredModel], with_curves: bool) -> Comparison:
    """Compare stored models, which are given by their titles, with the baseline first."""
    baseline, first = next(iter(models.items()))
    results, variants, samples, by_family, missing = _Results(baseline, with_curves), {}, {}, {}, {}
    for title, model in models.items():
        changes, steps = _compare_settings(first, model), _count_steps(model)
        finished = [0] if model.place.manifest or model.step else []
        given_name = model.title if model.label.name else ""
        variants[title] = Variant(changes, finished, {0: model.name}, steps, given_name, model.label.note)
        evaluations = locate_evaluations(model)
        results.add(title, 0, "training", model.place, model.recipe, max(model.step, default=None))
        for name in dict.fromkeys(("fixed_prompts", "metrics", "rewards", *model.recipe.benchmarks)):
            if place := evaluations[name] if name in evaluations else model.evaluated(name):
                results.add(title, 0, f"evaluation/{name}", place, model.recipe)
        samples[title] = model.samples()
        by_family[title] = read_family_results(model, evaluations)
        missing[title] = list_missing(model, evaluations)
    # A training measures each family's loss on augmented images. The family evaluation's loss replaces it.
    metrics = [
        replace(one, too_short=frozenset(results.too_short[one.name]))
        for one in results.metrics()
        if one.name not in FAMILY_CURVES.values()
    ]
    metrics, notes = _match_held_out(metrics, models)
    other_tokenizers = [title for title, model in models.items() if have_other_tokenizers(first, model)]
    return Comparison(
        [0],
        variants,
        metrics,
        results.curves,
        samples,
        of_models=True,
        curve_sources=results.sources,
        notes=notes,
        families=compare_families(by_family, other_tokenizers),
        result_folders={title: one.folder for title, one in by_family.items() if one.folder},
        missing={title: some for title, some in missing.items() if some},
    )


def _match_held_out(metrics: list[Metric], models: dict[str, StoredModel]) -> tuple[list[Metric], list[str]]:
    """Replace differences between different held-out documents by those on the shared ones, and say why."""
    (baseline, first), *others = models.items()
    shared, notes = [], []
    for title, model in others:
        found = compare_held_out(first, model)
        notes += [f"{baseline} and {title} {found.reason}."] * bool(found.reason)
        # Image metrics, such as the Fréchet distance, refer to each model's own held-out images.
        has_other_images = bool(found.reason) and _list_evaluated_data(first) != _list_evaluated_data(model)
        metrics = [
            replace(one, incomparable=one.incomparable | {title})
            if {baseline, title} <= one.samples.keys()
            and (one.name in found.incomparable or (has_other_images and one.asset == "evaluation/metrics"))
            else one
            for one in metrics
        ]
        for name, values in found.shared.items():
            samples = {
                key: SeedValues({0: one}, True) for key, one in zip((baseline, title), values, strict=True)
            }
            shared.append(Metric("training", name + f" with {title}" * (len(others) > 1), samples, baseline))
    return [*shared, *metrics], notes


def _list_evaluated_data(model: StoredModel) -> object:
    """Return the curated outputs and the held-out fraction from which a model's metrics took real images."""
    place = model.evaluated("metrics")
    folders = [some for key, some in place.upstream.items() if key.startswith("t2i/")] if place else []
    return folders, place and held_out_fraction(model.recipe, model.stage)


def _compare_settings(first: StoredModel, other: StoredModel) -> dict[str, tuple[Any, Any]]:
    """Return the differences between two models' recipes, without the stages that did not train both."""
    shared = _list_own_stages(first) & _list_own_stages(other)
    found: dict[str, tuple[Any, Any]] = {}
    if first.stage != other.stage:
        found["stage"] = first.stage, other.stage
    for key, values in differences(first.recipe, other.recipe).items():
        section, stage = [*key.split("."), ""][:2]
        if {"stages": stage, "reinforcement": RL}.get(section) in (None, *shared):
            found[key] = values
    # A recipe has 0 steps if the length follows from the data, so show the steps that were trained.
    lengths = [dict(_count_steps(model)) for model in (first, other)]
    for stage in (stage for stage in shared if f"stages.{stage}.steps" in found):
        old, new = found[key := f"stages.{stage}.steps"]
        found[key] = old or lengths[0][stage], new or lengths[1][stage]
    return found


def _count_steps(model: StoredModel) -> list[tuple[str, int]]:
    """Return the stage and the number of steps of each training that led to a model, earliest first."""
    return [(one.stage, max(one.step, default=0) or _count_done_steps(one)) for one in model.trainings()]


def _count_done_steps(model: StoredModel) -> int:
    return model.length if model.place.manifest else max(model.steps, default=0)


def _list_own_stages(model: StoredModel) -> set[str]:
    """Return the stages of a model's recipe that led to the model, back to one that sets `start_from`."""
    stages = set()
    for training in reversed(model.trainings()):
        stages.add(training.stage)
        if training.start_from:
            break
    return stages


def _of_variants(workspace: Workspace, with_curves: bool) -> Comparison:
    recipe, home = workspace.recipe, workspace.home
    runs, results = runs_of(recipe, home), _Results(BASELINE, with_curves)
    variants: dict[str, Variant] = {}
    for run in runs:
        if run.variant not in variants:
            variants[run.variant] = Variant(differences(runs[0].recipe, run.recipe), [], {})
        variant, seed = variants[run.variant], run.recipe.training_seed
        places = Workspace(home, run.recipe).places()
        for place in (place for place in places if place.manifest):
            results.add(run.variant, seed, place.asset.key, place, run.recipe)
            if place.asset.group == "training":
                variant.models[seed] = name_of(place.folder)
        missing = {asset.key for asset in job_assets(run.recipe)} - {place.asset.key for place in places}
        if not missing and all(place.manifest for place in places):
            variant.finished.append(seed)
    stored = {model.name: model for model in stored_models(workspace)}
    firsts = {name: next(iter(one.models.values())) for name, one in variants.items() if one.models}
    samples = {name: stored[model].samples() for name, model in firsts.items()}
    seeds = recipe.seeds or [recipe.seed]
    notes = [
        f"{name} does not measure its held-out loss as the baseline does. For details, and for the losses on "
        f"shared documents: nextscale compare {firsts[BASELINE]} {model}"
        for name, model in firsts.items()
        if BASELINE in firsts and compare_held_out(stored[firsts[BASELINE]], stored[model]).reason
    ]
    return Comparison(
        seeds, variants, results.metrics(), results.curves, samples, False, results.sources, notes
    )


class _Results:
    """A collector of scores and training curves, indexed by asset key, metric name, variant and seed."""

    def __init__(self, baseline: str, with_curves: bool) -> None:
        self._baseline, self._with_curves = baseline, with_curves
        self._measured: dict[str, dict[str, dict[str, dict[int, tuple[Place, float]]]]] = _nested(3)
        self.curves: dict[str, dict[str, dict[str, dict[int, Curve]]]] = _nested(3)
        self.sources: dict[str, dict[str, list[CurveSource]]] = defaultdict(lambda: defaultdict(list))
        self.too_short: dict[str, set[str]] = defaultdict(set)
        """The variants whose training loss is the mean of too few batches, by the curve's name."""

    def add(
        self, variant: str, seed: int, key: str, place: Place, recipe: Recipe, step: int | None = None
    ) -> None:
        """Record an output's scores and curves under the asset key `key`. Curves end at `step`, if given."""
        curves = curves_of(place, step) if place.asset.group == "training" else {}
        for name, one in curves.items():
            if self._with_curves:
                self.curves[key][name][variant][seed] = one.to_dict()
            self.sources[key][name].append(CurveSource(variant, seed, place.folder, one.name, step))
            if one.is_too_short and not one.name.startswith("reward/"):
                self.too_short[name].add(variant)
        final_values = {name: one.final_value for name, one in curves.items()}
        for name, value in (final_values | scores_of(place, recipe.benchmarks)).items():
            self._measured[key][name][variant][seed] = place, value

    def metrics(self) -> list[Metric]:
        return [
            Metric(key, name, {one: _sample(by_seed) for one, by_seed in by_variant.items()}, self._baseline)
            for key, by_name in self._measured.items()
            for name, by_variant in by_name.items()
        ]


def _sample(by_seed: dict[int, tuple[Place, float]]) -> SeedValues:
    folders = {place.folder for place, _ in by_seed.values()}
    return SeedValues({seed: value for seed, (_, value) in by_seed.items()}, len(folders) == 1)


def _nested(depth: int) -> Any:
    return defaultdict(lambda: _nested(depth - 1)) if depth else {}


def format_yaml(value: Any) -> str:
    """Format a setting's value as inline YAML, as a recipe would have it. Keys set to null are omitted."""
    if isinstance(value, dict):
        return (
            f"{{{', '.join(f'{key}: {format_yaml(one)}' for key, one in value.items() if one is not None)}}}"
        )
    if isinstance(value, list):
        return f"[{', '.join(map(format_yaml, value))}]"
    return weights_name(value) if isinstance(value, str) else json.dumps(value)
