"""Turn what a user has entered in Dagster's launchpad into a `RunRequest`, for each step of the run.

Dagster executes the run itself and has no hook before it. Every step therefore resolves the same recipe, and
checks the request of its own stage.
"""

from __future__ import annotations

from dataclasses import replace

import dagster as dg

from nextscale.assets.execution.at_launch import read_config, read_hyperparameters
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.grouping import stage_of
from nextscale.assets.stage_result import StageResult
from nextscale.pipelines.api.launch import check_request
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.current import hold_current_model
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.retrain import draft_trial, drop_added_restarts
from nextscale.pipelines.workspace.run_request import RunRequest, choose_adoption


def prepare_step(project: Project, asset: JobAsset, context: dg.AssetExecutionContext) -> Project:
    """Return the project with which the step of an asset follows the launchpad of its run.

    Hyperparameters make the run a trial. With `adopt`, they become the home's once the last stage that they
    change has been trained.

    Raises:
        UserError: the recipe does not allow a hyperparameter, or `check_request` refuses the request.
    """
    configs = {name: read_config(project, context.run.run_config, name) for name in project.recipe.stages}
    changes = {name: given for name, one in configs.items() if (given := read_hyperparameters(one))}
    stage, workspace = stage_of(asset), Workspace(project.home, project.recipe)
    if changes:
        changes = {name: drop_added_restarts(workspace, name, given) for name, given in changes.items()}
        workspace = draft_trial(resume(project.home), changes)
        project = replace(project, recipe=workspace.recipe)
    elif stage is None:
        return project
    keys, config = context.job_def.asset_layer.selected_asset_keys, configs.get(stage or "", {})
    own = (one.key for one in job_assets(project.recipe) if stage_of(one) == stage)
    is_adopted = any(one.get("adopt") for one in configs.values())
    request = RunRequest(
        select=",".join(key for key in own if project.namespace.key(key) in keys),
        name=config.get("name", ""),
        note=config.get("note", ""),
        adopts=choose_adoption(True, is_adopted) if changes else "at_start",
    )
    launch, drops = check_request(workspace, request), find_drops(project, context.instance)
    if changes and asset.group == "training":
        hold_current_model(stored_models(resume(project.home)))
        if not is_adopted:
            context.log.info(
                "This is a trial, so the home's recipe and its current model stay as they are. To take over "
                "its settings, use `Adopt` on the Training page, or launch it with `adopt: true`."
            )

    def conclude(result: StageResult) -> None:
        launch.store_label(project, drops, result.asset)  # A reused training has started no job.
        if request.adopts == "on_success" and result.asset == f"training/{list(changes)[-1]}":
            launch.adopt_recipe(has_trained=not result.reused)

    return replace(launch.prepare_project(project, drops), on_result=conclude)
