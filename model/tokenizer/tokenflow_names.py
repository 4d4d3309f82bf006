"""Map each of our tokenizer's weights to the TokenFlow tensors that it is built from.

This file also explains why some of TokenFlow's tensors are not used. Our names are patterns for `match_name`,
and TokenFlow's names refer to the patterns' groups by number. SigLIP's names are those of transformers 5.

Shapes: D width, S semantic width, N patches.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.conversion import match_name

Make = Callable[..., Tensor]

_PIXEL_BRANCH = {
    "pixel_encoder.enter.1.@": r"encoder.conv_in.\1",
    "pixel_decoder.enter.@": r"decoder.conv_in.\1",
    "pixel_encoder.project.@": r"quant_conv.\1",
    "pixel_decoder.project.@": r"post_quant_conv.\1",
    "pixel_(en|de)coder.leave.0.@": r"\1coder.norm_out.\2",
    "pixel_(en|de)coder.leave.2.@": r"\1coder.conv_out.\2",
    "pixel_encoder.levels.#.resize.conv.@": r"encoder.conv_blocks.\1.downsample.conv.\2",
    "pixel_decoder.levels.#.resize.conv.@": r"decoder.conv_blocks.\1.upsample.conv.\2",
    "pixel_(en|de)coder.levels.#.blocks.#.shortcut.@": r"\1coder.conv_blocks.\2.res.\3.nin_shortcut.\4",
    "pixel_(en|de)coder.levels.#.blocks.#.*": r"\1coder.conv_blocks.\2.res.\3.\4",
    "pixel_(en|de)coder.levels.#.attentions.#.qkv.@": " ".join(
        rf"\1coder.conv_blocks.\2.attn.\3.{part}.\4" for part in "qkv"
    ),
    "pixel_(en|de)coder.levels.#.attentions.#.out.@": r"\1coder.conv_blocks.\2.attn.\3.proj_out.\4",
    "pixel_(en|de)coder.levels.#.attentions.#.*": r"\1coder.conv_blocks.\2.attn.\3.\4",
    "pixel_(en|de)coder.middle.1.qkv.@": r"\1coder.mid.1.q.\2 \1coder.mid.1.k.\2 \1coder.mid.1.v.\2",
    "pixel_(en|de)coder.middle.1.out.@": r"\1coder.mid.1.proj_out.\2",
    "pixel_(en|de)coder.middle.*": r"\1coder.mid.\2",
}
"""A map from our weight names in the pixel branch to TokenFlow's, with spaces between several sources.

The first matching pattern is used.
"""

_CLIP = {
    "semantic_encoder.core.embeddings.class_embedding": "encoder_vqkd.class_embedding",
    "semantic_encoder.core.embeddings.patch_embedding.weight": "encoder_vqkd.conv1.weight",
    "semantic_encoder.core.embeddings.position_embedding.weight": "encoder_vqkd.positional_embedding",
    "semantic_encoder.core.pre_layrnorm.@": r"encoder_vqkd.ln_pre.\1",
    "semantic_encoder.core.post_layernorm.@": r"encoder_vqkd.ln_post.\1",
} | {
    f"semantic_encoder.core.encoder.layers.#.{ours}.@": rf"encoder_vqkd.transformer.resblocks.\1.{theirs}\2"
    for ours, theirs in {
        "self_attn.q_proj": "attn.in_proj_",
        "self_attn.k_proj": "attn.in_proj_",
        "self_attn.v_proj": "attn.in_proj_",
        "self_attn.out_proj": "attn.out_proj.",
        "layer_norm1": "ln_1.",
        "layer_norm2": "ln_2.",
        "mlp.fc1": "mlp.c_fc.",
        "mlp.fc2": "mlp.c_proj.",
    }.items()
}

_SIGLIP = {"semantic_encoder.core.*": r"encoder_vqkd.\1"}

_SEMANTICS_AND_CODES = {
    "semantic_projection.*": r"encode_task_layer.\1",
    "semantic_decoder.embed.weight": "decoder_vqkd.patch_embed.proj.weight",
    "semantic_decoder.embed.bias": "decoder_vqkd.patch_embed.proj.bias",
    "semantic_decoder.class_D": "decoder_vqkd.cls_token decoder_vqkd.pos_embed",
    "semantic_decoder.positions_ND": "decoder_vqkd.pos_embed",
    "semantic_decoder.blocks.#.self_attn.in_proj_weight": r"decoder_vqkd.blocks.\1.attn.qkv.weight",
    "semantic_decoder.blocks.#.self_attn.in_proj_bias": (
        r"decoder_vqkd.blocks.\1.attn.q_bias decoder_vqkd.blocks.\1.attn.v_bias"
    ),
    "semantic_decoder.blocks.#.self_attn.out_proj.@": r"decoder_vqkd.blocks.\1.attn.proj.\2",
    "semantic_decoder.blocks.#.linear#.@": r"decoder_vqkd.blocks.\1.mlp.fc\2.\3",
    "semantic_decoder.blocks.#.norm#.@": r"decoder_vqkd.blocks.\1.norm\2.\3",
    "semantic_decoder.norm.@": r"decoder_vqkd.fc_norm.\1",
    "semantic_decoder.head.*": r"decode_task_layer.\1",
    "quantizer.semantic_VS": "quantize.embedding_vqkd.weight",
    "quantizer.pixel_VP": "quantize.embedding_vqgan.weight",
}

_WEIGHT_BUILDERS: dict[str, Any] = {  # mypy cannot match these lambdas with `Make`.
    "pixel_(en|de)coder.levels.#.attentions.#.qkv.@": lambda *parts: torch.cat(parts),
    "pixel_(en|de)coder.middle.1.qkv.@": lambda *parts: torch.cat(parts),
    # CLIP packs query, key and value in this order.
    "semantic_encoder.core.encoder.layers.#.self_attn.q_proj.@": lambda packed: packed.chunk(3)[0].clone(),
    "semantic_encoder.core.encoder.layers.#.self_attn.k_proj.@": lambda packed: packed.chunk(3)[1].clone(),
    "semantic_encoder.core.encoder.layers.#.self_attn.v_proj.@": lambda packed: packed.chunk(3)[2].clone(),
    # A 1x1 convolution is a linear layer.
    "semantic_decoder.embed.weight": lambda kernel_DS11: kernel_DS11.flatten(1),
    # The class token has a fixed position, so its position embedding is added to it.
    "semantic_decoder.class_D": lambda token_11D, positions_1ND: token_11D[0, 0] + positions_1ND[0, 0],
    "semantic_decoder.positions_ND": lambda positions_1ND: positions_1ND[0, 1:].clone(),
    # Keys have no bias.
    "semantic_decoder.blocks.#.self_attn.in_proj_bias": (
        lambda query_D, value_D: torch.cat([query_D, torch.zeros_like(query_D), value_D])
    ),
}
"""The function that builds each weight that is not a plain copy of one tensor, keyed by name pattern."""

_UNUSED = {
    "quantize.codebook_used": "the codes last used in training",
    "scaling_layer.(shift|scale)": "maps [-1, 1] to itself",
}

_UNUSED_SIGLIP = {
    "encoder_vqkd.embeddings.position_ids": "position indices",
    "encoder_vqkd.encoder.layers.{last}.*": "the last layer; only the states before it are used",
    "encoder_vqkd.post_layernorm.@": "comes after the last layer",
    "encoder_vqkd.head.*": "pools patches; each patch's own state is used",
}


def source_of(name: str, config: TokenizerConfig) -> tuple[list[str], Make]:
    """Return the names of the TokenFlow tensors that our weight `name` needs, and a function to build it."""
    semantic_encoder = _CLIP if config.vision == "clip" else _SIGLIP
    for ours, theirs in (_PIXEL_BRANCH | semantic_encoder | _SEMANTICS_AND_CODES).items():
        if found := match_name(ours, name):
            return found.expand(theirs).split(), _WEIGHT_BUILDERS.get(ours, lambda tensor: tensor)
    raise AssertionError(f"no rule for {name}")


def reason_unused(name: str, config: TokenizerConfig) -> str:
    """Return the reason why TokenFlow's tensor `name` is not used, or an empty string if it is unknown."""
    known = _UNUSED | (_UNUSED_SIGLIP if config.vision == "siglip" else {})
    reasons = (
        reason
        for theirs, reason in known.items()
        if match_name(theirs.format(last=config.vision_layers), name)
    )
    return next(reasons, "")
