"""Load transformers and tokenizers from finished outputs, folders or Hugging Face, or create new ones."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from pathlib import Path

import torch

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.configuration import UNFIT_EXPERTS, apply_options
from nextscale.jobs.common.models.node_cache import REBUILD as REBUILD
from nextscale.jobs.common.models.output_folders import OUTPUTS, model_folder
from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.models.settings import LANGUAGE_MODELS, Model
from nextscale.model.exports import loading
from nextscale.model.exports.errors import blame_setting
from nextscale.model.exports.folders import require_model_format
from nextscale.model.exports.loading import (
    report_damage,
)
from nextscale.model.exports.text_loading import load_text
from nextscale.model.text import TextTokenizer, begin_id_of
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loading.backbone import backbone_config, load_backbone
from nextscale.model.transformer.model import NextScaleTransformer

NAME_A_BACKBONE = (
    f"Use another language model ({', '.join(LANGUAGE_MODELS)}), "
    "`builtin`, or a folder that `nextscale export` wrote"
)


load_tokenizer = partial(loading.load_tokenizer, folders=OUTPUTS)
load_transformer = partial(loading.load_transformer, folders=OUTPUTS)
published_folder, model_hash = OUTPUTS.open, OUTPUTS.hash


def preset_config(name: str) -> TokenizerConfig:
    """Return the configuration of the image tokenizer preset called `name`.

    Raises:
        UserError: there is no such preset.
    """
    try:
        return TokenizerConfig.preset(name)
    except ValueError as error:
        raise UserError(str(error), "recipe, tokenizer.preset", "Correct the name") from error


def tokenizer_config(output: str) -> TokenizerConfig:
    """Read the image tokenizer's configuration from the output of a finished tokenizer training."""
    with model_folder(output, ".json") as folder:
        return TokenizerConfig.load(folder)


def require_markers(text: TextTokenizer, name: str) -> None:
    """Check that a text tokenizer has the chat markers that delimit the turns of a dialogue.

    Raises:
        UserError: the tokenizer has no chat template, or its template has no special tokens.
    """
    if text.markers is None:
        what = "this text tokenizer has no chat format for dialogues"
        fix = "Use one with a chat template, such as that of an -Instruct model, or set `dialogue: false`"
        raise UserError(what, name, fix)


def transformer_config(model: Model, text: TextTokenizer, tokenizer: TokenizerConfig) -> TransformerConfig:
    """Build the configuration of a recipe's transformer, with the vocabularies of its two tokenizers.

    Raises:
        UserError: the preset or pretrained model is unknown, the model cannot read the text tokenizer's ids,
            or its widths cannot be divided among the experts.
    """
    config = _dense_config(model, text, tokenizer)
    if not (model.experts and model.active_experts):
        return config
    with blame_setting(*UNFIT_EXPERTS):
        return replace(config, experts=model.experts, active_experts=model.active_experts)


def _dense_config(model: Model, text: TextTokenizer, tokenizer: TokenizerConfig) -> TransformerConfig:
    config = sized_config(model, text, tokenizer.codebook_size, tokenizer.codebook_width)
    return replace(config, residual_convolutions=tokenizer.residual_convolutions)


def sized_config(
    model: Model, text: TextTokenizer, codebook_size: int, codebook_width: int
) -> TransformerConfig:
    """Build the configuration of a recipe's transformer for the given vocabularies, ignoring `model.experts`.

    A pretrained nextscale model keeps its own sizes and inputs.
    """
    sizes = {
        "text_vocabulary": text.size,
        "codebook_size": codebook_size,
        "codebook_width": codebook_width,
        "end_id": text.end_id,
    }
    if model.pretrained is None:
        with blame_setting("model.preset", "Change the recipe"):
            config = TransformerConfig.preset(str(model.preset), **sizes)
        with blame_setting("model.sizes", "Change the recipe"):
            config = replace(config, **(model.sizes.model_dump(exclude_none=True) if model.sizes else {}))
    else:
        with blame_setting("model.pretrained", NAME_A_BACKBONE):
            if own := find_export(model.pretrained):
                require_model_format(Path(own.transformer), model.pretrained)
                with report_damage(own.folder):
                    return apply_options(
                        TransformerConfig.load(Path(own.transformer)), model, is_trained=True
                    )
            config = backbone_config(model.pretrained, **sizes, begin_id=begin_id_of(text))
    return apply_options(config, model, is_trained=False)


def load_language_model(name: str, text: TextTokenizer) -> NextScaleTransformer:
    """Load a published language model or a nextscale model, to generate text only.

    Raises:
        UserError: the model is unknown or unsupported.
    """
    with blame_setting("model.pretrained", NAME_A_BACKBONE):
        if own := find_export(name):
            return load_transformer(own.with_weights().transformer)
        config = sized_config(Model(pretrained=name), text, codebook_size=1, codebook_width=1)
        return load_backbone(name, config, torch.ones(1, 1))


def new_transformer(
    model: Model, tokenizer: ImageTokenizer, text: TextTokenizer | None = None
) -> NextScaleTransformer:
    """Create a recipe's initial transformer, whose code embeddings are copied from the tokenizer's codebook.

    Random weights come from torch's global generator. A pretrained model is returned as published, and
    `reconfigure_transformer` applies the recipe's other options. A pretrained nextscale model keeps its own
    codebook. If `text` is given, it replaces the recipe's text tokenizer.

    Raises:
        UserError: the recipe names an unknown model or text tokenizer.
    """
    text = text or load_text(model.text_tokenizer)
    if model.pretrained is None:
        transformer = NextScaleTransformer(transformer_config(model, text, tokenizer.config))
        transformer.set_codebook(tokenizer.codebook())
    else:
        with blame_setting("model.pretrained", NAME_A_BACKBONE):
            if own := find_export(model.pretrained):
                return load_transformer(own.with_weights().transformer)
            config = _dense_config(model, text, tokenizer.config)
            transformer = load_backbone(model.pretrained, config, tokenizer.codebook())
    transformer.visual.set_filters(tokenizer.quantizer.filters_LF)
    return transformer
