"""Describe a trained model that is to be loaded for generation, and the options for serving it."""

from __future__ import annotations

from dataclasses import dataclass

from nextscale.model.inference.settings import Trained


@dataclass(frozen=True)
class Serving:
    """The options of `nextscale serve`."""

    port: int
    replicas: int
    """The number of copies of the model. Each copy gets its own GPU if the cluster has GPUs."""
    batch: int
    """The maximum number of samples that a model generates in one batch."""
    queue: int
    """The maximum number of requests that may wait for a replica. Further requests get status 503."""
    token: str | None
    """The access token that clients must send. With a token, the server listens on every interface."""
    others: tuple[Trained, ...] = ()
    """Additional models to serve, which a request can select by name."""
    dtype: str | None = None
    """The name of the models' dtype. If None, it is chosen to suit the device."""
    device: str | None = None
    """The torch device of each replica. If None, it is a GPU if the cluster has GPUs, and else the CPU."""
