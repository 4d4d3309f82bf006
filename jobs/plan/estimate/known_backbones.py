"""List the sizes of the language models that the shipped recipes name, so that a plan needs no hub."""

from __future__ import annotations

import re
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.model.exports.text_loading import load_text
from nextscale.model.hub import PIN
from nextscale.model.text import BUILTIN, TextTokenizer

_SMALL_QWEN = {"kv_heads": 2, "text_vocabulary": 151_936, "tie_embeddings": True}
_BACKBONES: dict[str, dict[str, Any]] = {
    r"HuggingFaceTB/SmolLM2-135M(-Instruct)?": {
        "hidden": 576,
        "layers": 30,
        "heads": 9,
        "kv_heads": 3,
        "intermediate": 1536,
        "text_vocabulary": 49_152,
        "tie_embeddings": True,
    },
    r"Qwen/Qwen2\.5(-VL)?-7B(-Instruct)?": {"text_vocabulary": 152_064},
    r"Qwen/Qwen2\.5-1\.5B(-Instruct)?": {"hidden": 1536, "heads": 12, "intermediate": 8960, **_SMALL_QWEN},
    r"Qwen/Qwen2\.5-0\.5B(-Instruct)?": {
        "hidden": 896,
        "layers": 24,
        "heads": 14,
        "intermediate": 4864,
        **_SMALL_QWEN,
    },
}
"""The sizes in which known language models differ from the preset `7b`, by a pattern for their hub name."""


def known_backbone(name: str | None) -> dict[str, Any] | None:
    """Return how a known language model's sizes differ from the preset `7b`, or None if it is unlisted."""
    return next(
        (sizes for known, sizes in _BACKBONES.items() if re.fullmatch(known, strip_commit(name))), None
    )


def load_counting_tokenizer(recipe: Recipe) -> TextTokenizer:
    """Return the text tokenizer with which to estimate token counts.

    This is the recipe's tokenizer, or the built-in one if the recipe names a known backbone's tokenizer that
    cannot be loaded.
    """
    name = recipe.model.text_tokenizer
    try:
        return load_text(name)
    except UserError:
        if known_backbone(name) is None:
            raise
        return load_text(BUILTIN)


def strip_commit(name: str | None) -> str:
    """Return a model's name without the commit that a home has pinned."""
    return (name or "").partition(PIN)[0]
