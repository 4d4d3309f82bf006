"""The base class of every recipe section."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal, Self

from pydantic import BaseModel, ConfigDict, model_validator


class Section(BaseModel):
    """A section of a recipe: immutable, with finite numbers; unknown keys are errors."""

    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)

    @model_validator(mode="after")
    def _limits_admit_something(self) -> Self:
        """No `min_...` is above its `max_...`, which nothing could meet."""
        limits = {name: value for name, value in self if name.startswith(("min_", "max_"))}
        for name, least in limits.items():
            other = name.replace("min_", "max_", 1)
            most = limits.get(other)
            if isinstance(least, int | float) and isinstance(most, int | float) and least > most:
                raise ValueError(f"{name} is above {other}: {least:g} and {most:g}")
        return self


def is_none(value: object) -> bool:
    """For `exclude_if` of a setting that is not stored while it has no value."""
    return value is None


def _is_empty(value: object) -> bool:
    """The same for a mapping."""
    return not value


@dataclass(frozen=True)
class Weights:
    """Marks a setting that names weights or a text tokenizer, as `Annotated[str, Weights()]`.

    If it is a local path, the files there affect the output as much as the path does.
    """

    kind: Literal["model", "text", "pipeline", "path", "dataset"] = "model"
    """What is named. `model`, `text` (a text tokenizer) and `pipeline` (of diffusers) may be on the hub; a
    `path` only after `hf-hub:`."""
