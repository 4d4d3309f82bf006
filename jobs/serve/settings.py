"""A model to generate with, and how it is served."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.jobs.diffusion.settings import Refiner
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.extract.settings import FrameLevel


@dataclass(frozen=True)
class Trained:
    """A model, and how to sample from it."""

    name: str
    transformer: str
    tokenizer: str
    level: str
    levels: dict[str, FrameLevel]
    text_tokenizer: str
    sampling: Sampling
    words: list[str] | None = None
    """Those that it was trained on, if they are few."""
    refiner: Refiner | None = None
    """Its diffusion decoder, if it has one."""
    families: list[str] | None = None
    """The families (task types) that it was trained on, if they are known."""


@dataclass(frozen=True)
class Serving:
    """The options of `nextscale serve`."""

    port: int
    replicas: int
    """Copies of the model, each on a GPU of its own if there are any."""
    batch: int
    """Documents that go through a model together."""
    queue: int
    """Requests that may wait for a replica; more are refused with 503."""
    token: str | None
    """With one, the server listens on every interface."""
    others: tuple[Trained, ...] = ()
    """Further models, for requests that name them."""
    dtype: str | None = None
    """Of the models; None: by the device."""
