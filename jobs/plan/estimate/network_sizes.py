"""Find the configurations of a recipe's networks without loading their weights.

The pretrained models that the shipped recipes name are listed here, so that they need no access to the hub.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Any, Literal

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.load import load_text, transformer_config
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of
from nextscale.model.hub import PIN
from nextscale.model.text import BUILTIN, TextTokenizer
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig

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

_VAR_FILES = ("FoundationVision/var/vae_ch160v4096z32.pth", "yresearch/VQVAE-Switti/model.safetensors")
_VAR = TokenizerConfig(
    codebook_size=4096,
    semantic_width=0,
    pixel_width=32,
    unit_codes=False,
    scale_dropout=0.0,
    latent_channels=32,
    encoder_channels=160,
    decoder_channels=160,
    projection_kernel=3,
    residual_convolutions=4,
)


def tokenizer_shapes(recipe: Recipe, part: Literal["joint", "decoder"] = "joint") -> TokenizerConfig:
    """Return the configuration of the recipe's image tokenizer, after its stage `joint` or `decoder`."""
    is_var = _strip_commit(recipe.tokenizer.pretrained) in _VAR_FILES
    return _VAR if is_var else config_of(recipe.tokenizer, part)


def shapes_of(recipe: Recipe) -> TransformerConfig:
    """Return the configuration of the recipe's transformer."""
    model, tokenizer = recipe.model, tokenizer_shapes(recipe)
    if (sizes := known_backbone(model.pretrained)) is None:
        return transformer_config(model, load_text(model.text_tokenizer), tokenizer)
    preset = model.model_copy(update={"pretrained": None, "preset": "7b"})
    return replace(transformer_config(preset, load_text(BUILTIN), tokenizer), **sizes)


def known_backbone(name: str | None) -> dict[str, Any] | None:
    """Return how a known language model's sizes differ from the preset `7b`, or None if it is unlisted."""
    return next(
        (sizes for known, sizes in _BACKBONES.items() if re.fullmatch(known, _strip_commit(name))), None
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


def _strip_commit(name: str | None) -> str:
    return (name or "").partition(PIN)[0]
