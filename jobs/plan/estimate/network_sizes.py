"""Find the configurations of a recipe's networks without loading their weights.

The pretrained models that the shipped recipes name are listed here, so that they need no access to the hub.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

from nextscale.jobs.common.models.load import transformer_config
from nextscale.jobs.plan.estimate.known_backbones import known_backbone, strip_commit
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of
from nextscale.model.exports.text_loading import load_text
from nextscale.model.text import BUILTIN
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig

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
    is_var = strip_commit(recipe.tokenizer.pretrained) in _VAR_FILES
    return _VAR if is_var else config_of(recipe.tokenizer, part)


def shapes_of(recipe: Recipe) -> TransformerConfig:
    """Return the configuration of the recipe's transformer."""
    model, tokenizer = recipe.model, tokenizer_shapes(recipe)
    if (sizes := known_backbone(model.pretrained)) is None:
        return transformer_config(model, load_text(model.text_tokenizer), tokenizer)
    preset = model.model_copy(update={"pretrained": None, "preset": "7b"})
    return replace(transformer_config(preset, load_text(BUILTIN), tokenizer), **sizes)
