"""This module defines the *fit*: the settings that were chosen automatically for a home's images and machine.

A home stores its fits with the other layers of its recipe (`layers.py`).
"""

from __future__ import annotations

from operator import not_
from typing import Any

from pydantic import BaseModel, Field

from nextscale.infra.config.section import is_none


class Fit(BaseModel):
    """The rules of a recipe's `fit` section whose conditions held, and the image size that was chosen."""

    pixels: int | None
    """The chosen side length of a square image in pixels, or None if no size was chosen."""
    reason: str
    parts: dict[str, dict[str, Any]] = {}
    """The recipe values of each rule, by the rule's name and the dotted key."""
    on_cluster: bool | None = Field(default=None, exclude_if=is_none)
    """Whether the values were chosen for a cluster, or None if that was not recorded."""
    gpus: int = Field(default=0, exclude_if=not_)
    """The number of GPUs for which the values were chosen, or 0 if there were none or it is unknown."""
    growth: dict[str, float] = Field(default={}, exclude_if=not_)
    """The factor by which each batch grew to give every GPU work, by the dotted key of its size."""
