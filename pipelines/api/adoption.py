"""Make a model's settings those of the project, and keep Dagster's records in step with the home's recipe."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from typing import Any

from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.incomplete_outputs import is_incomplete
from nextscale.assets.home.locate import Locator
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import Drops
from nextscale.assets.planner.plan import materialize_stale
from nextscale.assets.planner.status import FILES_CHANGED
from nextscale.infra.errors import UserError
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace, resume, was_begun
from nextscale.pipelines.workspace.models.experiments import mark_experiment
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.drafting import adopt_recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes


def adopt_model(model: StoredModel) -> dict[str, Any]:
    """Make the recipe that trained a model the home's recipe, and return the changed values by dotted key.

    Nothing is trained, and nothing changes if the model belongs to the home's recipe already.

    Raises:
        UserError: the model is a checkpoint, its recipe was not recorded, or the home is read-only.
    """
    before = model.workspace
    if model.step:
        raise UserError(
            "is a checkpoint, and settings belong to a whole training", model.name, "Omit the step"
        )
    if model.stored.recipe is None:
        raise UserError("its recipe was not recorded", model.name, "Name the model with --model instead")
    before.require_writable()
    if model.stored.is_current:
        record_finished_outputs(
            before, before.recipe
        )  # An interrupted adoption may have stored only the recipe.
        return {}
    recipe = model.stored.recipe.model_copy(update={"forgotten": before.recipe.forgotten})
    record_finished_outputs(adopt_recipe(before.home, recipe, f"adopted from {model.title}"), before.recipe)
    return list_changes(before.recipe, recipe)


def require_experiment_base(workspace: Workspace, option: str) -> None:
    """Raise a `UserError` about `option` if an experiment could not leave the home's recipe as it is."""
    if not was_begun(workspace.home):
        fix = "Run the recipe once without it, for example with --select t2i/captioned"
        raise UserError("the home has no recipe to experiment on", option, fix)
    own = resume(workspace.home).recipe.sources.given()
    for family, source in workspace.recipe.sources.given().items():
        # A home takes such a source for its own source after a move, and would list its files anew.
        if own.get(family, source) != source and as_compared(own[family]) == as_compared(source):
            what = f"cannot read sources.{family} from another place, because the home has one listing of it"
            raise UserError(what, option, "Use another home, or leave out this option")


def mark_trainings(project: Project, drops: Drops) -> Project:
    """Return a project that marks each training as an experiment when its job starts."""

    def watch(asset: str, partition: str | None) -> Reporter:
        if asset.startswith("training/"):
            mark_experiment(project.home, Locator(project, drops).place(asset).folder)
        return project.watch(asset, partition) if project.watch else SilentReporter()

    return replace(project, watch=watch)


def record_finished_outputs(workspace: Workspace, other: Recipe) -> None:
    """Check and record a recipe's finished outputs, whose assets Dagster last saw with the recipe `other`.

    Dagster keeps only the latest output of each asset, so these outputs would show as stale. No job runs.
    """
    project, theirs = workspace.project(), other.sources.given()
    # The other recipe's sources have replaced the latest listing, or the drops that Dagster knows.
    if families := [
        name for name, one in workspace.recipe.sources.given().items() if theirs.get(name, one) != one
    ]:
        with workspace.open_instance() as instance, suppress(UserError):
            report_drops(project, instance, families)
    statuses = workspace.statuses()
    unchecked = {one.asset for one in statuses if one.state == "stale"}
    for one in (one for one in statuses if one.asset in unchecked):
        manifest = project.find_manifest(one.folder) if one.folder else None
        if manifest is None or is_incomplete(manifest) or one.why == FILES_CHANGED:
            unchecked.discard(one.asset)
    if unchecked:
        drops = workspace.drops()
        # A check that fails is recorded, and `nextscale status` shows it.
        with workspace.open_instance() as instance, suppress(UserError):
            list(materialize_stale(project, instance, ",".join(sorted(unchecked)), drops))
