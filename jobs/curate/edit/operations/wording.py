"""Vary the wording of the instructions for synthetic edits."""

from __future__ import annotations

import random

_NO_FULL_STOP, _PLEASE = 0.15, 0.15


def say(rng: random.Random, *wordings: str) -> str:
    """Choose one wording of an instruction at random, sometimes adding "Please" or omitting the full stop."""
    text = rng.choice(wordings)
    if rng.random() < _PLEASE:
        text = f"Please {text[0].lower()}{text[1:]}"
    return text if rng.random() < _NO_FULL_STOP else f"{text}."
