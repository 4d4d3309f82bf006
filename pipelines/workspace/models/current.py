"""Decide which of a home's models is *current*, and store the user's choice of that model.

Commands, the Python API and the web UI use the current model if no model is named. By default, it is the last
trained stage of the home's recipe. A *choice* overrides this default until the recipe trains a new model.
The user can make a choice, and so does an experiment, to keep the current model in place.
"""

from __future__ import annotations

from collections.abc import Sequence

from pydantic import BaseModel, ValidationError

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.pipelines.workspace.models.experiments import find_sweep_winner
from nextscale.pipelines.workspace.models.labels import run_of
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.run_request import is_trial

FILE = "recipes/current-model.json"

_FORMAT = 1


class _Choice(BaseModel, extra="forbid"):
    format: int = _FORMAT
    model: str
    """The chosen training, as `<stage>/<fingerprint>`."""
    finished: list[str]
    """All trainings that had finished before the choice. Unlike dates, this list survives a copy."""
    is_users: bool
    """Whether the user has asked for this model. If not, a model of the recipe's last stage overrides it."""


def find_current_model(models: Sequence[StoredModel], finished: bool = True) -> StoredModel | None:
    """Return the current model among stored models that are ordered oldest first.

    This is the chosen model, or else the last trained stage of the home's recipe. If the recipe has none, it
    is the newest model, or the winner of the sweep that the newest model belongs to.

    Args:
        finished: whether to consider only models whose training has finished.

    Raises:
        UserError: the file with the choice is damaged, or a newer release wrote it.
    """
    models = [one for one in models if one.place.manifest or not finished]
    own = find_recipes_model(models)
    if own and not own.place.manifest:  # `nextscale continue` must find the interrupted training.
        return own
    return find_chosen_model(models) or own or (find_sweep_winner(models[-1], models) if models else None)


def find_recipes_model(models: Sequence[StoredModel]) -> StoredModel | None:
    """Return the model of the latest stage among those that belong to the home's recipe, or None."""
    own = (one for one in models if one.stored.is_current)
    return max(own, key=lambda one: one.workspace.recipe.trainings.index(one.stage), default=None)


def make_current(model: StoredModel, is_users: bool = True) -> None:
    """Store a finished model as the home's current one. The recipe stays as it is.

    Args:
        is_users: whether the model stays current even if the recipe's last stage has a model already.

    Raises:
        UserError: the model is a checkpoint or unfinished, or the home is read-only.
    """
    if model.step or not model.place.manifest:
        fix = "Name it with --model instead"
        raise UserError("only a finished training can be the current model", model.title, fix)
    model.workspace.require_writable()
    choice = _Choice(
        model=run_of(model.place.folder), finished=sorted(_list_finished(model)), is_users=is_users
    )
    storage.publish_bytes(storage.join(model.workspace.home, FILE), choice.model_dump_json(indent=1).encode())


def follow_recipe(models: Sequence[StoredModel]) -> None:
    """Make the recipe's last finished model current, in place of any earlier choice."""
    if own := find_recipes_model([one for one in models if one.place.manifest]):
        make_current(own, is_users=False)


def hold_current_model(models: Sequence[StoredModel]) -> None:
    """Keep the current model from being displaced by the experiment that is about to start."""
    current = find_current_model(models)
    if current and current is not find_chosen_model(models):
        make_current(current, is_users=False)


def find_chosen_model(models: Sequence[StoredModel]) -> StoredModel | None:
    """Return the chosen model if it is among `models`, and if the choice still holds."""
    models = [one for one in models if one.place.manifest]
    if not models or (choice := _read_choice(models[0].workspace.home)) is None:
        return None
    if (chosen := next((one for one in models if run_of(one.place.folder) == choice.model), None)) is None:
        return None
    workspace, own = chosen.workspace, find_recipes_model(models)
    new = _list_finished(chosen).difference(choice.finished)
    # A model of the recipe's last stage ends the choice, unless the user chose another in spite of it.
    is_complete = own is not None and own.stage == workspace.recipe.trainings[-1]
    if own and is_complete and (not choice.is_users or run_of(own.place.folder) in new):
        return None
    # Any other new model ends it too, unless an experiment has trained it.
    return chosen if all(is_trial(workspace.home, run) for run in new) else None


def _list_finished(model: StoredModel) -> set[str]:
    """Return all finished trainings in a model's home."""
    places = (one.place for one in model.checkpoints)
    return {run_of(one.folder) for one in places if one.asset.group == "training" and one.manifest}


def _read_choice(home: str) -> _Choice | None:
    if (data := storage.find_bytes(uri := storage.join(home, FILE))) is None:
        return None
    try:
        return _Choice.model_validate_json(require_json_format(data, _FORMAT, "the current model", uri))
    except ValidationError as error:
        what = f"does not name the current model ({error.errors()[0]['msg']})"
        raise UserError(what, uri, "Remove the file, and choose the model again") from error
