"""Continue a model's training on the data as it is now.

The sources are listed and packed first. If the training's inputs are unchanged, the longer training finds the
model's checkpoints by itself. Otherwise the recipe names the last checkpoint in `resume_from`.
"""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import replace

from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.home.history.removed_packs import locate_original
from nextscale.assets.home.locate import Locator, Place, find_drops
from nextscale.assets.home.pinned_listings import share_listings
from nextscale.assets.selection import select
from nextscale.assets.tokenize.tokens import TOKENIZER
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.training.checkpoints.files import folder_of, read_receipt
from nextscale.pipelines.api.build import RunResult, SharedData, keep_matching_terms, run_request
from nextscale.pipelines.workspace.data.data_differences import compare_data
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.current import find_recipes_model
from nextscale.pipelines.workspace.models.experiments import is_experiment
from nextscale.pipelines.workspace.models.labels import check_label, run_of
from nextscale.pipelines.workspace.models.model_data import find_packed_data
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.retrain import (
    advise_new_training,
    archive_recipe,
    extend_stage,
    find_own_recipe,
    prepare_continuation,
)
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.drafting import adopt_recipe
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.variants import runs_of
from nextscale.pipelines.workspace.run_request import RunRequest, choose_adoption, read_request, select_stage


def find_last_own_model(workspace: Workspace) -> StoredModel | None:
    """Return the last model of the home's recipe, even if changed data has made it stale, or else None.

    The current model may be another: an earlier stage whose data is unchanged, or one that the user chose.
    """
    recipe, models = workspace.recipe, stored_models(workspace)
    current = {one.place.folder for one in models if one.stored.is_current}
    own = [
        one
        for one in models
        if not one.stored.is_current
        and one.stored.recipe
        and one.stage in recipe.stages
        and one.recipe.stages.get(one.stage) == recipe.stages[one.stage]
        and (one.recipe.model, one.recipe.training_seed) == (recipe.model, recipe.training_seed)
        and current <= {earlier.place.folder for earlier in one.trainings()}
    ]
    return max(
        reversed(own), key=lambda one: recipe.trainings.index(one.stage), default=find_recipes_model(models)
    )


def continue_model(
    model: StoredModel,
    more: int,
    experiment: bool = False,
    adopt: bool = False,
    name: str = "",
    note: str = "",
    evaluates: bool = True,
) -> RunResult:
    """Finish a model's training and extend it by `more` steps, and print what has changed in its data.

    An unfinished training repeats the request that has started it. `experiment`, `adopt`, `name` and `note`
    mean the same as for `Project.run`, and override that request. `evaluates` adds the stage's evaluations.

    Raises:
        UserError: the training cannot go on from the model's weights. The home then keeps its recipe.
    """
    request = _find_request(model)
    check_label(
        model.workspace.home,
        name,
        note,
        model.workspace.recipe.trainings,
        None if more else model.place.folder,
    )
    request = request.model_copy(update={"name": name or request.name, "note": note or request.note})
    if not evaluates:
        request = request.model_copy(update={"select": model.place.asset.key})
    if not (model.place.manifest or model.steps) and len(phases := model.phases()) > 1:
        # A continuation that was killed while it wrote its first checkpoint begins again.
        before = replace(phases[-2], step=())
        model, more = before, more or model.length - before.length
    data = SharedData()
    workspace = _fit_to_data(model, more, data)
    home, recipe = workspace.home, workspace.recipe
    adopts = choose_adoption(experiment, adopt, request.adopts)
    # `_fit_to_data` has settled the inputs. To rebuild one of them now would train from step 1.
    choices = {"select": keep_matching_terms(recipe, request.select), "rebuild": None, "adopts": adopts}
    if adopts == "at_start":
        adopt_recipe(home, recipe, "nextscale continue")
    resolved = draft_with_fit(home, None if adopts == "at_start" else archive_recipe(workspace), [])
    return run_request(resolved, request.model_copy(update=choices), data)


def _find_request(model: StoredModel) -> RunRequest:
    """Return the stored request of an unfinished training, or else a request for a model's stage."""
    stored = None if model.place.manifest else read_request(model.workspace.home, run_of(model.place.folder))
    if stored is None:
        return RunRequest(select=select_stage(find_own_recipe(model), model.stage))
    is_adopted = stored.adopts == "never" and not is_experiment(model)
    return stored.model_copy(update={"adopts": "at_start"}) if is_adopted else stored


def _fit_to_data(model: StoredModel, more: int, data: SharedData) -> Workspace:
    """Bring a model's packs up to date, and return the workspace that continues the model on them."""
    from nextscale.jobs.common.training.checkpoints.reading import find_intact_step

    longer, key, end = prepare_continuation(model, more), model.place.asset.key, model.length + more
    if (step := find_intact_step(model.place.folder, end + 1)) is None:
        raise UserError("its checkpoints are damaged", model.name, advise_new_training(model))
    if model.place.manifest and step < model.length:
        what = f"{model.name} has no intact checkpoint after step {step:,}, so the later steps are repeated"
        print(f"warning: {what}", file=sys.stderr)
    single = Workspace(longer.home, runs_of(longer.recipe, longer.home)[0].recipe)
    _list_sources(single, key, data)
    _require_same_tokenizer(model, single, data)
    if model.stage in single.recipe.stages:
        # Changed data is packed below, when the packs can take account of what the model has trained on.
        _build_data(single, [f"packs/{model.stage}"], data)
        packs = _locate(single, f"packs/{model.stage}", data)
        if packs and packs.folder == locate_original(model.packs or ""):
            _build_data(single, [key], data)
    else:
        _build_data(single, [key], data)
    own, new = _locate(Workspace(longer.home, find_own_recipe(model)), key, data), _locate(longer, key, data)
    # Only a checkpoint with a receipt can be found by a training in another folder.
    is_found = not more or read_receipt(folder_of(model.place.folder, step), 0)
    if own and new and own.folder == model.place.folder and own.upstream == new.upstream and is_found:
        return longer
    if model.stage not in single.recipe.stages:
        last = list(single.recipe.stages)[-1]
        fix = f"Continue the stage before it: nextscale continue --stage {last} --steps N"
        raise UserError("its data has changed, and GRPO cannot go on with other data", model.name, fix)
    if step == end:
        raise UserError("it has done all its steps", model.name, "Say how many steps to add: --steps 500")
    checkpoint = f"{model.place.fingerprint}@{step}"
    resumed = Workspace(single.home, extend_stage(single.recipe, model.stage, end, resume_from=checkpoint))
    _build_data(resumed, [key], data)
    _print_changes(model, resumed, _locate(resumed, f"packs/{model.stage}", data))
    if longer.recipe.has_several_runs:
        print(f"only {model.name} is continued, without the other variants and seeds", file=sys.stderr)
    return resumed


def _list_sources(workspace: Workspace, key: str, data: SharedData) -> None:
    """List the sources that an asset depends on, and pin their listings in `data`."""
    assets, project = job_assets(workspace.recipe), workspace.project()
    families = families_read(assets, select(assets, key))
    workspace.remember_outputs()
    with workspace.open_instance() as instance:
        report_drops(project, instance, families)
    share_listings(project, families, data.listings)


def _locate(workspace: Workspace, key: str, data: SharedData) -> Place | None:
    """Return an asset's location for the pinned listings, or None if an input is not finished."""
    project = share_listings(workspace.project(), workspace.recipe.sources.given(), dict(data.listings))
    with workspace.open_instance() as instance:
        return Locator(project, find_drops(project, instance)).find(key, None)


def _build_data(workspace: Workspace, keys: Sequence[str], data: SharedData) -> None:
    """Build the curated data and the packs that some assets read directly. The home keeps its recipe."""
    assets = {one.key: one for one in job_assets(workspace.recipe)}
    inputs = {name for key in keys for name in assets[key].inputs} & assets.keys()
    if wanted := sorted(name for name in inputs if not assets[name].area.startswith("checkpoints/")):
        run_request(workspace, RunRequest(select=",".join(wanted), adopts="never"), data).require_whole()


def _require_same_tokenizer(model: StoredModel, workspace: Workspace, data: SharedData) -> None:
    """Raise a `UserError` unless the current data is encoded with a model's own image tokenizer."""
    if (place := _locate(workspace, TOKENIZER, data)) is None:
        # A tokenizer that is not frozen stays valid if curation gives the same documents again.
        upstream = select(job_assets(workspace.recipe), f"+{TOKENIZER}")
        _build_data(workspace, [one.key for one in upstream if one.key.startswith("tokenizer/")], data)
        place = _locate(workspace, TOKENIZER, data)
    if place is None or place.content != read_manifest(model.joint).hash:
        what = (
            "its data has changed, and the image tokenizer with it, so the model would not know the new codes"
        )
        fix = (
            f"Export it with its own tokenizer (nextscale export --model {model.name} -o my-model), and "
            "fine-tune that: nextscale run FOLDER --recipe finetune --set model.pretrained=my-model"
        )
        raise UserError(what, model.name, fix)


def _print_changes(model: StoredModel, workspace: Workspace, packs: Place | None) -> None:
    old, new = (find_packed_data(workspace, one) for one in (model.packs, packs.folder if packs else None))
    lines = ["unknown, since its data was removed"]
    if old and new:
        with compare_data(old, new) as comparison:
            lines = comparison.describe()
    print(f"changes in the data since {model.name}:", file=sys.stderr)
    for line in lines:
        print(f"  {printable(line)}", file=sys.stderr, flush=True)
