"""The wording of instructions."""

from __future__ import annotations

import random

_NO_FULL_STOP, _PLEASE = 0.15, 0.15


def say(rng: random.Random, *wordings: str) -> str:
    """Choose one of several wordings of an instruction, and vary it as people do."""
    text = rng.choice(wordings)
    if rng.random() < _PLEASE:
        text = f"Please {text[0].lower()}{text[1:]}"
    return text if rng.random() < _NO_FULL_STOP else f"{text}."
