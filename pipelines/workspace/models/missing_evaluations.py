"""Find the evaluations that a model lacks for a comparison, and run them.

A recipe evaluates the families and the tasks only after its last stage, if at all. This module evaluates any
model on the data that the model was trained with. It changes neither the home's recipe nor its current model.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass

from nextscale.assets.evaluate import family_evaluation, task_evaluation
from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.removed_packs import is_removed
from nextscale.assets.home.locate import Place
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.evaluate.families.settings import FamilyEvaluation
from nextscale.jobs.evaluate.tasks.settings import TASKS
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.family_results import FAMILIES_EVALUATION
from nextscale.pipelines.workspace.models.model_data import find_packed_data
from nextscale.pipelines.workspace.models.stored_model import StoredModel

_TITLES = {
    FAMILIES_EVALUATION: "losses and results by family",
    TASKS: "accuracy by task",
    "fixed_prompts": "samples for the fixed prompts",
    "metrics": "image metrics",
}
"""The evaluations that can be computed for a comparison, each with a description for users."""


@dataclass(frozen=True)
class MissingEvaluation:
    """An evaluation that a model does not have."""

    name: str
    """The last part of the evaluation's asset key."""
    obstacle: str = ""
    """The reason why the evaluation cannot be computed, or "" if it can."""

    @property
    def description(self) -> str:
        """The evaluation in a few words, with the obstacle if there is one."""
        return _TITLES[self.name] + f" (cannot be computed: {self.obstacle})" * bool(self.obstacle)


def locate_evaluations(model: StoredModel) -> dict[str, Place | None]:
    """Return the location of each evaluation that a comparison can compute, or None if the model lacks it."""
    # A recipe without such an evaluation may have given its name to a benchmark.
    return {name: model.evaluated(name) for name in _TITLES if name not in model.recipe.benchmarks}


def list_missing(model: StoredModel, evaluations: Mapping[str, Place | None]) -> list[MissingEvaluation]:
    """Return the evaluations that a model lacks, given the result of `locate_evaluations`."""
    recipe = model.recipe
    keys = {asset.key for asset in job_assets(recipe)}
    wanted = {name for name in _TITLES if f"evaluation/{model.stage}/{name}" in keys}
    wanted |= {FAMILIES_EVALUATION, TASKS} if recipe.task_evaluation else {FAMILIES_EVALUATION}
    names = [name for name, place in evaluations.items() if place is None and name in wanted]
    missing = [MissingEvaluation(name, _find_obstacle(model, name)) for name in names]
    done = evaluations.get(FAMILIES_EVALUATION)
    if done and done.manifest and not done.manifest.metadata["families"]:
        obstacle = "no document is held out. Raise packing.held_out, and train again"
        return [MissingEvaluation(FAMILIES_EVALUATION, obstacle), *missing]
    return missing


def compute_evaluation(model: StoredModel, name: str, report: Reporter) -> None:
    """Run one evaluation that `list_missing` has returned without an obstacle.

    Raises:
        UserError: an input has been removed, or the job fails.
    """
    # This import loads Dagster, which listing the missing evaluations does not need.
    from nextscale.pipelines.workspace.models.evaluate_model import evaluate_model, run_evaluation

    if name not in (FAMILIES_EVALUATION, TASKS):
        # The metrics read the same model's samples for the fixed prompts.
        results = list(evaluate_model(model, lambda *_: report, False, only=["fixed_prompts", name]))
        if not any(one.asset.endswith(f"/{name}") for one in results):
            raise UserError("too few captioned images are left", _TITLES[name])
        return
    folders = {f"packs/{one.stage}": [one.packs] for one in model.trainings() if one.packs}
    folders |= {model.place.asset.key: [model.weights]}
    folders |= {"tokenizer/joint": [model.joint], "tokenizer/decoder": [model.decoder]}
    if name == TASKS:
        (asset,) = task_evaluation.assets(model.recipe, model.stage)
    else:
        asset, datasets = _build_family_asset(model)
        folders |= datasets
    if gone := next((key for key in asset.inputs if key not in folders), None):
        raise UserError(f"its input {gone} is no longer stored", asset.key)
    run_evaluation(Workspace(model.workspace.home, model.recipe).project(), asset, folders, lambda *_: report)


def _find_obstacle(model: StoredModel, name: str) -> str:
    if not (model.place.manifest or model.step):
        return "the training has not finished"
    if model.stored.recipe is None:
        return "the model's recipe was not recorded"
    if name != FAMILIES_EVALUATION:
        return ""
    if (packed := _find_packed_training(model)) is None or packed.packs is None:
        return "the data that the model was trained on is unknown"
    return (
        "the model's packs were removed"
        if is_removed(packed.packs) or not find_manifest(packed.packs)
        else ""
    )


def _find_packed_training(model: StoredModel) -> StoredModel | None:
    """Return the last training in a model's chain that read packs. This skips GRPO."""
    return next((one for one in reversed(model.trainings()) if one.packs and one.stored.recipe), None)


def _build_family_asset(model: StoredModel) -> tuple[JobAsset, dict[str, list[str]]]:
    """Return the asset of a model's family evaluation, and the folders of the model's curated datasets."""
    packed = _find_packed_training(model)
    if packed is None or (data := find_packed_data(model.workspace, packed.packs)) is None:
        raise UserError("the curated data that it was trained on is no longer stored", model.title)
    datasets = defaultdict[str, list[str]](list)
    for place in data.documents:
        datasets[place.asset.key].append(place.folder)
    # A recipe that asks for no family evaluation has not agreed to download an encoder.
    sections = model.recipe.family_evaluation, model.workspace.recipe.family_evaluation
    section = next(filter(None, sections), FamilyEvaluation(encoder=None))
    asset = family_evaluation.build_asset(packed.recipe, section, model.stage, packed.stage, list(datasets))
    return asset, datasets
