"""Trace the lineage of a record, a pack or a model, for `nextscale trace` and the web UI."""

from __future__ import annotations

from contextlib import suppress

from nextscale.assets.lineage import trace as lineage
from nextscale.assets.lineage.stale_outputs import home_with_stale_outputs, without_unused_stale_outputs
from nextscale.infra.errors import UserError
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.resolve import choose_model, is_stored_model


def trace_lineage(workspace: Workspace, what: str) -> lineage.Trace:
    """Trace the record, pack or model that `what` names through the outputs of all recipes in the home.

    A stale output is included if a model was trained on it, or if no other output contains the record.

    Raises:
        UserError: the name matches nothing in the home, or is ambiguous.
    """
    project = workspace.project()
    whole, recipe = home_with_stale_outputs(workspace.stored(), project), project.recipe
    if is_stored_model(workspace.home, what.partition("@")[0]):
        folder = choose_model(workspace, what, None, finished=False).place.folder
        place = next(one for one in whole.places if one.folder == folder)
        return lineage.trace_checkpoint(whole, recipe, place)
    shown = without_unused_stale_outputs(whole)
    if len(shown.places) < len(whole.places):
        with suppress(UserError):
            return lineage.trace(shown, recipe, what)
    return lineage.trace(whole, recipe, what)
