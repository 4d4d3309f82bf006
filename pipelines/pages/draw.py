"""Serve the Generate page, and the models behind it.

The page is a client of the same OpenAI-compatible API that `nextscale serve` offers, mounted at `/v1`.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING

from fastapi import APIRouter, Response

from nextscale.jobs.fingerprints.shipped_models import shipped_models
from nextscale.jobs.serve.order import Order
from nextscale.pipelines.pages.home import Home
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.resolve import find_model, stored_models
from nextscale.pipelines.workspace.stored_model import StoredModel

if TYPE_CHECKING:
    from nextscale.jobs.serve.engine import Engine

BATCH = 4

IDLE_SECONDS = 600
"""The number of seconds without a request after which the model is unloaded, to free memory for training."""

routes = APIRouter()


@routes.get("/draw")
def draw(site: Here) -> Response:
    """Render the Generate page with the list of available models."""
    return site.page("draw", models=list(_models(site.home)))


class HomeModels:
    """The backend of the Generate page's API, which serves a home's models and the shipped models.

    It holds one model in memory at a time, and loads it on first use.
    """

    def __init__(self, home: Home) -> None:
        self._home, self._thread = home, ThreadPoolExecutor(1)
        self._engine: Engine | None = None
        self._idle: asyncio.TimerHandle | None = None

    def names(self) -> list[str]:
        """Return the names of the available models, starting with the last trained stage."""
        return list(_models(self._home))

    async def write(self, order: Order) -> None:
        """Run a generation request on the model's thread, after all earlier requests have finished."""
        if self._idle:
            self._idle.cancel()
        self._idle = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._thread.submit, self._unload)
        await asyncio.wrap_future(self._thread.submit(self._write, order))

    def _write(self, order: Order) -> None:
        from nextscale.jobs.serve.engine import Engine  # This import loads torch.

        models = _models(self._home)
        name = order.model or next(iter(models))
        trained = (models[name] or find_model(name)).trained
        if self._engine is None or self._engine.trained != trained:
            self._unload()
            self._engine = Engine(trained, BATCH)
        self._engine.write([order])

    def _unload(self) -> None:
        import torch

        self._engine = None
        torch.cuda.empty_cache()


def _models(home: Home) -> dict[str, StoredModel | None]:
    """Return the available models by name: each stage's last model, then the shipped models as None.

    A stage's model is the one that `generate --stage` would find, even if it is stale.
    """
    now = home.look()
    models = stored_models(Workspace(home.uri, now.project.recipe), now.places)
    finished = [one for one in models if one.place.manifest]
    last = {one.stage: one for one in sorted(finished, key=lambda one: one.stored.is_current)}
    found = {stage: last[stage] for stage in reversed(now.project.recipe.trainings) if stage in last}
    # A stage keeps its name, even if a later release ships a model with the same name.
    return found | {name: None for name in shipped_models() if name == "builtin" or name not in found}
