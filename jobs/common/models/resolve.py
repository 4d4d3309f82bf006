"""Resolve a model's name to its files, for recipes and jobs.

Besides the names of `model/exports/resolve.py`, a name can be a finished output. Commands, the web UI and the
server also accept the names of a home's models, which `pipelines/workspace/models/resolve.py` resolves.
"""

from __future__ import annotations

from typing import Protocol, Self

from nextscale.infra.outputs.manifest import find_manifest
from nextscale.model.exports.exported import Exported
from nextscale.model.exports.resolve import (
    Export,
    Found,
    locate_model,
    open_export,
)
from nextscale.model.inference.settings import Trained


class Description(Protocol):
    """The interface that describes a complete nextscale model by its name, weight folders and settings.

    `Export` implements it for exported models, and `StoredModel` for the models in a home.
    """

    @property
    def name(self) -> str:
        """The name by which commands refer to the model."""

    @property
    def parts(self) -> dict[str, str]:
        """The folder of each of the model's parts, keyed by the part's name.

        The parts are `transformer`, `joint` and `decoder`, and optionally `semantic` and `diffusion`.
        """

    @property
    def settings(self) -> Exported:
        """The model's levels, text tokenizer, sampling settings, training history and credits.

        The history and the credits begin with those of the model's base.
        """

    @property
    def trained(self) -> Trained:
        """The paths and settings that generation needs, in a form that can be sent to another process."""


class FinishedOutput(Found):
    """A model in a job's output folder, which may be in a bucket."""

    def with_weights(self) -> Self:
        """Return the model unchanged, because its weights are fetched when they are loaded."""
        return self


def resolve(name: str) -> Found:
    """Locate the model called `name`, as `locate_model` does. It may also be a finished output."""
    return FinishedOutput(name, name) if find_manifest(name) else locate_model(name)


def find_export(name: str) -> Export | None:
    """Return the export called `name`, as `open_export` does. A finished output gives None."""
    return None if find_manifest(name) else open_export(name)
