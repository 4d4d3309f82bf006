"""Serve the Generate page, and the models behind it.

The page is a client of the same OpenAI-compatible API that `nextscale serve` offers, mounted at `/v1`. The
server stores no generated image: the page keeps its history in the browser (`static/image_store.js`).
`resumable.py` holds an image in memory until the page has fetched it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from typing import TYPE_CHECKING

from fastapi import APIRouter, Response

from nextscale.jobs.generate.serve.order import Order
from nextscale.model.exports.shipped_models import shipped_models
from nextscale.pipelines.pages.common.home_models import open_for_request
from nextscale.pipelines.pages.common.snapshot import SnapshotCache
from nextscale.pipelines.pages.overview.overview_images import find_latest_samples
from nextscale.pipelines.pages.site import Here
from nextscale.pipelines.workspace.models.current import find_current_model
from nextscale.pipelines.workspace.models.labels import Label, get_title, read_labels
from nextscale.pipelines.workspace.models.resolve import find_model, stored_models
from nextscale.pipelines.workspace.models.stored_model import StoredModel

if TYPE_CHECKING:
    from nextscale.jobs.generate.serve.engine import Engine

BATCH = 4

IDLE_SECONDS = 600
"""The number of seconds without a request after which the model is unloaded, to free memory for training."""

MAX_HISTORY_IMAGES = 200
"""The maximum number of generated images that a browser keeps for a home. The oldest are removed first."""

MAX_HISTORY_BYTES = 200_000_000
"""The maximum size of those images, together with their input images and prompts."""

routes = APIRouter()


@routes.get("/draw")
def draw(site: Here, model: str = "", versus: str = "") -> Response:
    """Render the Generate page, with a `model` selected, and a second model to show beside it (`versus`)."""
    stages, stored, shipped = _list_models(site.home)
    labels = read_labels(site.home.uri)
    titles = {name: _get_title(one, labels) for name, one in stored.items()}
    groups = {
        "Latest model of each stage": {
            name: f"{name}: {_get_title(one, labels)}" for name, one in stages.items()
        },
        "All models and checkpoints": titles,
        "Shipped models": {name: name for name in shipped},
    }
    # An unfinished training has only checkpoints, and its name selects the newest.
    newest = {name.partition("@")[0]: name for name in reversed(stored)}
    known = {*newest, *(one for group in groups.values() for pair in group.items() for one in pair)}
    return site.page(
        "draw",
        groups=groups,
        unknown=[name for name in dict.fromkeys([model, versus]) if name and name not in known],
        exact_names={stage: one.name for stage, one in stages.items()},
        max_images=MAX_HISTORY_IMAGES,
        max_bytes=MAX_HISTORY_BYTES,
        examples=find_latest_samples(site)[1],
        model=newest.get(model, model),
        versus=newest.get(versus, versus),
    )


class HomeModels:
    """The backend of the Generate page's API, which serves a home's models and the shipped models.

    It holds one model in memory at a time, and loads it on first use.
    """

    def __init__(self, home: SnapshotCache) -> None:
        self._home, self._thread = home, ThreadPoolExecutor(1)
        self._engine: Engine | None = None
        self._idle: asyncio.TimerHandle | None = None

    def names(self) -> list[str]:
        """Return the names of the available models, starting with the current model's stage."""
        return list(_name_models(self._home))

    async def write(self, order: Order) -> None:
        """Run a generation request on the model's thread, after all earlier requests have finished."""
        if self._idle:
            self._idle.cancel()
        self._idle = asyncio.get_running_loop().call_later(IDLE_SECONDS, self._thread.submit, self._unload)
        await asyncio.wrap_future(self._thread.submit(self._write, order))

    def _write(self, order: Order) -> None:
        from nextscale.jobs.generate.serve.engine import Engine  # This import loads torch.

        models = _name_models(self._home)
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


def _list_models(home: SnapshotCache) -> tuple[dict[str, StoredModel], dict[str, StoredModel], list[str]]:
    """Return each stage's last model, all models and checkpoints (newest first), and the shipped names.

    A stage's model is the one that `generate --stage` would find, even if it is stale. The current model
    comes first, which makes it the default.
    """
    now = home.look()
    models = stored_models(open_for_request(now))
    finished = [one for one in models if one.place.manifest]
    current = find_current_model(finished)
    order = [*([current.stage] if current else []), *reversed(now.project.recipe.trainings)]
    last = {stage: find_current_model([one for one in finished if one.stage == stage]) for stage in order}
    stages = {stage: model for stage, model in last.items() if model}
    stored: dict[str, StoredModel] = {}
    for model in reversed(models):
        checkpoints = [replace(model, step=(step,)) for step in reversed(model.steps)]
        stored |= {one.name: one for one in [model] * bool(model.place.manifest) + checkpoints}
    # A stage keeps its name, even if a later release ships a model with the same name.
    return stages, stored, [name for name in shipped_models() if name == "builtin" or name not in stages]


def _name_models(home: SnapshotCache) -> dict[str, StoredModel | None]:
    """Return the available models by every name that a request may use. A shipped model is None."""
    stages, stored, shipped = _list_models(home)
    labels = read_labels(home.uri)
    named = {_get_title(one, labels): one for one in stored.values()}
    return {**stages, **dict.fromkeys(shipped), **stored, **named}


def _get_title(model: StoredModel, labels: Mapping[str, Label]) -> str:
    """Return `model.title` without reading the labels again for each of hundreds of checkpoints."""
    return get_title(model.place.folder, labels) + "".join(f"@{step}" for step in model.step)
