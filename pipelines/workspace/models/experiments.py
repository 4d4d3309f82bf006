"""Find the models that experiments have trained on top of the home's recipe, and the best among them."""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.pipelines.workspace.models.labels import run_of
from nextscale.pipelines.workspace.models.ranking import find_best
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.run_request import is_trial


def is_experiment(model: StoredModel) -> bool:
    """Return whether an experiment has trained a model whose settings the home has not adopted."""
    return not model.stored.is_current and bool(_select_experiments(model.workspace.home, [model]))


def find_winners(home: str, models: Sequence[StoredModel]) -> set[str]:
    """Return the folders of the best of all comparable trainings, and of the best of comparable experiments.

    A sweep's winner thus counts even if the recipe's own model is better still, or if all other runs of the
    sweep have failed.
    """
    return find_best(models) | find_best(_select_experiments(home, models), needs_rival=False)


def find_sweep_winner(model: StoredModel, models: Sequence[StoredModel]) -> StoredModel:
    """Return the best of the experiments that are comparable to one. Any other model is returned as it is."""
    rivals = [one for one in _select_experiments(model.workspace.home, models) if one.packs == model.packs]
    best = find_best(rivals) if any(one is model for one in rivals) else set()
    return next((one for one in reversed(rivals) if one.place.folder in best), model)


def _select_experiments(home: str, models: Sequence[StoredModel]) -> list[StoredModel]:
    return [one for one in models if is_trial(home, run_of(one.place.folder))]
