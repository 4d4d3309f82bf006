"""Give a home a recipe as it is written, so that a test's values do not depend on the machine."""

from dataclasses import replace

from nextscale.assets.home.history.fit import Fit
from nextscale.pipelines.workspace.recipes.anchoring import anchor_paths
from nextscale.pipelines.workspace.recipes.drafting import UNFITTED, start_draft
from nextscale.pipelines.workspace.recipes.fit import build_workspace
from nextscale.pipelines.workspace.recipes.gathering import read_inputs
from nextscale.pipelines.workspace.recipes.resolving import validate


def draft(home, recipe, overrides=None):
    """Return the workspace of a recipe without any layer of its fit, and without storing it."""
    found = start_draft(home, recipe, overrides or ())
    if found.is_named and (choice := found.layers.choice):
        changes = {"size": "off", "continues": False, "reason": UNFITTED}
        found = found.with_layers(choice=choice.model_copy(update=changes))
    if found.is_named and found.fit_section.has_choices:
        found = found.with_fit(Fit(pixels=None, reason=UNFITTED))
    resolution = validate(found, read_inputs(found))
    recipe = anchor_paths(resolution.recipe, found.home, found.before)
    return replace(build_workspace(replace(resolution, recipe=recipe)), fit=None)


def begin(home, recipe, overrides=None):
    """Store such a recipe in the home, and return the workspace."""
    (workspace := draft(home, recipe, overrides)).keep_recipe()
    return workspace
