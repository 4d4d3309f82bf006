"""Make a model's settings those of the project, and keep Dagster's records in step with the home's recipe."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.incomplete_outputs import is_incomplete
from nextscale.assets.planner.plan import materialize_stale
from nextscale.assets.planner.status import FILES_CHANGED
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.current import follow_recipe, make_current
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.drafting import adopt_recipe
from nextscale.pipelines.workspace.recipes.recipe_changes import list_changes


def find_adopted_recipe(model: StoredModel) -> Recipe:
    """Return the recipe that the home gets by adopting a model.

    Raises:
        UserError: the model is a checkpoint, or its recipe was not recorded.
    """
    if model.step:
        raise UserError(
            "is a checkpoint, and settings belong to a whole training", model.name, "Omit the step"
        )
    if model.stored.recipe is None:
        raise UserError("its recipe was not recorded", model.name, "Use --keep-settings to make it current")
    own = model.workspace.recipe
    if model.stored.is_current:
        return own
    return model.stored.recipe.model_copy(update={"forgotten": own.forgotten, "nightly": own.nightly})


def adopt_model(model: StoredModel, keep_settings: bool = False, dry_run: bool = False) -> dict[str, Any]:
    """Make a model current and its recipe the home's, and return the changed values by dotted key.

    Nothing is trained. If the recipe has a later stage that was trained from the model, that stage's model
    becomes current instead.

    Args:
        keep_settings: whether to leave the recipe as it is, and to make exactly this model current.
        dry_run: whether to only return the changes.

    Raises:
        UserError: the model is a checkpoint, its recipe was not recorded, or the home is read-only.
    """
    before = model.workspace
    if keep_settings:
        if not dry_run:
            make_current(model)
        return {}
    recipe = find_adopted_recipe(model)
    if not dry_run:
        before.require_writable()
        origin = f"adopted from {model.title}"
        after = before if model.stored.is_current else adopt_recipe(before.home, recipe, origin)
        # This also completes an interrupted adoption, which may have stored only the recipe.
        record_finished_outputs(after, before.recipe)
        _make_adopted_current(model, stored_models(after))
    return list_changes(before.recipe, recipe)


def _make_adopted_current(model: StoredModel, models: Sequence[StoredModel]) -> None:
    adopted = next(one for one in models if one.place.folder == model.place.folder)
    if adopted.place.manifest and not adopted.stored.is_current:
        make_current(adopted)  # Its data has changed, so no recipe leads to it.
    else:
        follow_recipe(models)


def record_finished_outputs(workspace: Workspace, other: Recipe) -> None:
    """Check and record a recipe's finished outputs, whose assets Dagster last saw with the recipe `other`.

    Dagster keeps only the latest output of each asset, so it would show another output, or call these
    outputs unsynced. No job runs.
    """
    project, theirs = workspace.project(), other.sources.given()
    # The other recipe's sources have replaced the latest listing, or the drops that Dagster knows.
    if families := [
        name for name, one in workspace.recipe.sources.given().items() if theirs.get(name, one) != one
    ]:
        with workspace.open_instance() as instance, suppress(UserError):
            report_drops(project, instance, families)
    statuses = workspace.statuses()
    unchecked = {one.asset for one in statuses if one.state == "stale"} | workspace.list_tried_assets()
    for one in (one for one in statuses if one.asset in unchecked):
        manifest = project.find_manifest(one.folder) if one.folder else None
        if manifest is None or is_incomplete(manifest) or one.why == FILES_CHANGED:
            unchecked.discard(one.asset)
    if unchecked:
        drops = workspace.drops()
        # A check that fails is recorded, and `nextscale status` shows it.
        with workspace.open_instance() as instance, suppress(UserError):
            list(materialize_stale(project, instance, ",".join(sorted(unchecked)), drops))
