"""Keep a stage's models in a worker process from one drop to the next.

A stage builds a new work object for each drop, because the object refers to the drop's inputs and output. The
object gets its models through `keep_loaded`, so only a worker's first drop pays for loading them. A worker
holds the models of one stage at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any

_stage: str | None = None
_models: dict[Hashable, Any] = {}


def keep_loaded[Model](key: Hashable, load: Callable[[], Model]) -> Model:
    """Return the model that this worker already has under `key`, or else call `load` and keep its result.

    Outside a worker, nothing is kept.

    Args:
        key: everything that determines the model, such as its kind, weights, device and precision.
        load: a function that loads the model. The model must keep no state that affects later results.
    """
    if _stage is None:
        return load()
    if key not in _models:
        _models[key] = load()
    model: Model = _models[key]
    return model


def switch_stage(stage: str | None) -> bool:
    """Name the stage that this worker works for from now on, and drop the models of any other stage.

    Returns:
        Whether a model was dropped.
    """
    global _stage
    has_dropped = stage != _stage and bool(_models)
    if has_dropped:
        _models.clear()
    _stage = stage
    return has_dropped
