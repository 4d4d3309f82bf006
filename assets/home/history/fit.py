"""This module defines the *fit*: the settings that were chosen automatically for a home's images and machine.

A home stores its fits with the other layers of its recipe (`layers.py`).
"""

from __future__ import annotations

from typing import Any

from pydantic import BaseModel


class Fit(BaseModel):
    """The rules of a recipe's `fit` section whose conditions held, and the image size that was chosen."""

    pixels: int | None
    """The chosen side length of a square image in pixels, or None if no size was chosen."""
    reason: str
    parts: dict[str, dict[str, Any]] = {}
    """The recipe values of each rule, by the rule's name and the dotted key."""
