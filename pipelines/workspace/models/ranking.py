"""Read the final losses of a home's trainings, and find the best of each group of comparable trainings."""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass
from functools import lru_cache

from nextscale.jobs.reinforce.settings import NAME as RL
from nextscale.pipelines.workspace.models.labels import run_of
from nextscale.pipelines.workspace.models.series import HELD_OUT_LOSS, LOSS, read_series
from nextscale.pipelines.workspace.models.stored_model import StoredModel


@dataclass(frozen=True)
class Losses:
    """A training's losses in nats per token, as `series.FINAL_VALUES` defines them, or None if unmeasured."""

    training: float | None
    held_out: float | None
    is_too_short: bool = False
    """Whether the training loss is the mean of too few batches to rank the model."""


def read_losses(folder: str) -> Losses:
    """Read the final losses of the training in a folder, or its latest losses if it is unfinished."""
    series = read_series(folder, [LOSS, HELD_OUT_LOSS])
    found = {name: one.final_value for name, one in series.items()}
    is_reinforcement = run_of(folder).startswith(f"{RL}/")  # Its policy loss is not a log-likelihood.
    training = None if is_reinforcement else found.get(LOSS)
    return Losses(training, found.get(HELD_OUT_LOSS), training is not None and series[LOSS].is_too_short)


def read_model_losses(model: StoredModel) -> Losses:
    """Read a model's losses like `read_losses`, and cache them if its training has finished."""
    folder, content = model.place.folder, model.place.content
    return _read_finished_losses(folder, content) if content else read_losses(folder)


@lru_cache(4096)
def _read_finished_losses(folder: str, _content: str) -> Losses:
    return read_losses(folder)


def find_best(models: Iterable[StoredModel], needs_rival: bool = True) -> set[str]:
    """Return the folder of the model with the lowest held-out loss in each group of comparable trainings.

    Finished trainings are comparable if they read the same packs, and so the same held-out data, and give
    the scales the same weights in the loss. With `needs_rival`, a training that is alone in its group is
    not returned.
    """
    groups: dict[tuple[str, float], list[tuple[float, str]]] = defaultdict(list)
    for model in models:
        stage = model.stored.recipe.stages.get(model.stage) if model.stored.recipe else None
        loss = read_model_losses(model).held_out if model.place.manifest else None
        if stage and model.packs and loss is not None:
            groups[model.packs, stage.scale_reweight].append(
                (math.inf if math.isnan(loss) else loss, model.place.folder)
            )
    return {min(group)[1] for group in groups.values() if len(group) > 1 or not needs_rival}
