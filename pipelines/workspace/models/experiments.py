"""Record which trainings were experiments, which run on top of the home's recipe without replacing it.

Each such training has an empty file `recipes/experiments/<stage>/<fingerprint>` in the home. If a
launch has left out the evaluations, its training has such a file under `recipes/unevaluated/`.
"""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.infra.files import storage
from nextscale.pipelines.workspace.models.labels import run_of
from nextscale.pipelines.workspace.models.ranking import find_best
from nextscale.pipelines.workspace.models.stored_model import StoredModel

_FOLDER, _UNEVALUATED = "recipes/experiments", "recipes/unevaluated"


def mark_experiment(home: str, folder: str) -> None:
    """Record that an experiment has started the training in an output folder."""
    storage.publish_bytes(storage.join(home, _FOLDER, run_of(folder)), b"")


def mark_unevaluated(home: str, folder: str, skips: bool) -> None:
    """Record whether the launch that has started the training in an output folder skips its evaluations."""
    uri = storage.join(home, _UNEVALUATED, run_of(folder))
    if skips:
        storage.publish_bytes(uri, b"")
    else:
        storage.remove(uri)


def skips_evaluation(model: StoredModel) -> bool:
    """Return whether a model's training is unfinished, and was last launched without its evaluations."""
    uri = storage.join(model.workspace.home, _UNEVALUATED, run_of(model.place.folder))
    return not model.place.manifest and storage.exists(uri)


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


def list_experiment_runs(home: str) -> set[str]:
    """Return `<stage>/<fingerprint>` of every training that an experiment has started."""
    return {"/".join(file.uri.split("/")[-2:]) for file in storage.list_files(storage.join(home, _FOLDER))}


def _select_experiments(home: str, models: Sequence[StoredModel]) -> list[StoredModel]:
    marked = list_experiment_runs(home)
    return [one for one in models if run_of(one.place.folder) in marked]
