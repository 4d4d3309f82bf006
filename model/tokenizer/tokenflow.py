"""Convert TokenFlow's published checkpoints to our image tokenizer, which gives the same codes and images.

`read_checkpoint` reads a file without running any code in it. `convert` infers the tokenizer's sizes, builds
our weights and accounts for every tensor. Files do not store the number of attention heads, so TokenFlow's
own are used: one per 64 channels for CLIP, 16 for SigLIP, 12 for the semantic decoder.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from functools import partial

from torch import Tensor

from nextscale.model.tokenizer.config import TokenizerConfig
from nextscale.model.tokenizer.conversion import Converted as Converted
from nextscale.model.tokenizer.conversion import (
    Shape,
    assemble,
    count_of,
    multipliers_of,
    shape_of,
)
from nextscale.model.tokenizer.tokenflow_names import reason_unused, source_of

TRANSFORMERS_4 = "encoder_vqkd.vision_model."
"""The prefix of SigLIP's tensor names in files from transformers 4. Version 5 omits `vision_model.`."""

CLIP_PATCHES = "encoder_vqkd.conv1.weight"
SIGLIP_PATCHES = "encoder_vqkd.embeddings.patch_embedding.weight"
CLIP_HEAD = 64
"""The number of channels per attention head in CLIP."""

HALF = ("scaling_layer.shift", "scaling_layer.scale")


def convert(state: Mapping[str, Tensor]) -> Converted:
    """Convert TokenFlow's state dict to our config and float32 weights, on any device, including `meta`.

    Raises:
        ValueError: tensors are missing, unknown or of the wrong shape (names the first ones and counts the
            others), or do not form a tokenizer.
    """
    written = {name.replace(TRANSFORMERS_4, "encoder_vqkd."): name for name in state}
    try:
        if len(written) < len(state):
            raise ValueError(f"it has names both with and without {TRANSFORMERS_4}")
        config = _infer_config({name: tuple(state[source].shape) for name, source in written.items()})
        converted = assemble(state, written, config, source_of, reason_unused)
        # The scaling layer may only be left out if it changes nothing.
        for name in HALF:
            if name in state and not state[name].is_meta and not (state[name] == 0.5).all():
                raise ValueError(f"{name} is not 0.5, so the scaling layer does not map [-1, 1] to itself")
    except ValueError as error:
        raise ValueError(f"not a TokenFlow tokenizer: {error}") from error
    return converted


def _infer_config(shapes: Mapping[str, Shape]) -> TokenizerConfig:
    """Infer a tokenizer's config from the tensor shapes of a TokenFlow checkpoint.

    SigLIP's names in `shapes` must not have the prefix `vision_model.`. Values that the shapes do not reveal
    come from TokenFlow's preset.
    """
    shape, count = partial(shape_of, shapes), partial(count_of, shapes)
    if CLIP_PATCHES in shapes:
        width, _, patch, _ = shape(CLIP_PATCHES, 4)
        config = dataclasses.replace(
            TokenizerConfig.preset("tokenflow-clipb"),
            vision_patch=patch,
            vision_width=width,
            vision_heads=max(1, width // CLIP_HEAD),
            vision_layers=count("encoder_vqkd.transformer.resblocks"),
            vision_patches=shape("encoder_vqkd.positional_embedding", 2)[0] - 1,
            vision_intermediate=shape("encoder_vqkd.transformer.resblocks.0.mlp.c_fc.weight", 2)[0],
        )
    elif SIGLIP_PATCHES in shapes:
        width, _, patch, _ = shape(SIGLIP_PATCHES, 4)
        config = dataclasses.replace(
            TokenizerConfig.preset("tokenflow-siglip"),
            vision_patch=patch,
            vision_width=width,
            # TokenFlow uses the states before the last layer.
            vision_layers=count("encoder_vqkd.encoder.layers") - 1,
            vision_patches=shape("encoder_vqkd.embeddings.position_embedding.weight", 2)[0],
            vision_intermediate=shape("encoder_vqkd.encoder.layers.0.mlp.fc1.weight", 2)[0],
        )
    else:
        raise ValueError(f"neither {CLIP_PATCHES} nor {SIGLIP_PATCHES} exists")
    channels = shape("encoder.conv_in.weight", 4)[0]
    levels = range(count("encoder.conv_blocks"))
    widths = [shape(f"encoder.conv_blocks.{level}.res.0.conv1.weight", 4)[0] for level in levels]
    config = dataclasses.replace(
        config,
        multipliers=multipliers_of(widths, channels),
        latent_channels=shape("quant_conv.weight", 4)[1],
        encoder_channels=channels,
        encoder_blocks=count("encoder.conv_blocks.0.res"),
        decoder_channels=shape("decoder.conv_out.weight", 4)[1] * channels // widths[0],
        decoder_blocks=count("decoder.conv_blocks.0.res") - 1,
        codebook_size=shape("quantize.embedding_vqkd.weight", 2)[0],
        semantic_width=shape("quantize.embedding_vqkd.weight", 2)[1],
        pixel_width=shape("quantize.embedding_vqgan.weight", 2)[1],
        semantic_decoder_patches=shape("decoder_vqkd.pos_embed", 3)[1] - 1,
        semantic_decoder_width=shape("decoder_vqkd.pos_embed", 3)[2],
        semantic_decoder_layers=count("decoder_vqkd.blocks"),
        teacher_width=shape("decode_task_layer.2.weight", 2)[0],
    )
    same = config.vision_patch == config.cnn_stride
    return dataclasses.replace(config, vision_patch=None) if same else config
