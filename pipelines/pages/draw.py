"""Draw: the page is a client of the protocol that `nextscale serve` speaks, with the home's models."""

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
"""After so long without an order, the model leaves its memory to trainings."""

routes = APIRouter()


@routes.get("/draw")
def draw(site: Here) -> Response:
    """The page."""
    return site.page("draw", models=list(_models(site.home)))


class HomeModels:
    """The models of a home and the shipped ones. One at a time is loaded, when it is first used."""

    def __init__(self, home: Home) -> None:
        self._home, self._thread = home, ThreadPoolExecutor(1)
        self._engine: Engine | None = None
        self._idle: asyncio.TimerHandle | None = None

    def names(self) -> list[str]:
        """The last trained comes first."""
        return list(_models(self._home))

    async def write(self, order: Order) -> None:
        """Write an order, after those that came before it."""
        if self._idle:
            self._idle.cancel()
        self._idle = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._thread.submit, self._unload)
        await asyncio.wrap_future(self._thread.submit(self._write, order))

    def _write(self, order: Order) -> None:
        from nextscale.jobs.serve.engine import Engine  # loads torch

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
    """The last model of each stage, even if stale, as `generate --stage` finds it; None is a shipped one."""
    now = home.look()
    models = stored_models(Workspace(home.uri, now.project.recipe), now.places)
    finished = [one for one in models if one.place.manifest]
    last = {one.stage: one for one in sorted(finished, key=lambda one: one.stored.is_current)}
    found = {stage: last[stage] for stage in reversed(now.project.recipe.trainings) if stage in last}
    # A stage keeps its name, even if a model that was shipped later has the same.
    return found | {name: None for name in shipped_models() if name == "builtin" or name not in found}
