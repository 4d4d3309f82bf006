"""Adapt the sizes of a tokenizer's semantic branch to the published encoder that it starts from."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from nextscale.model.encoder_config import EncoderConfig
from nextscale.model.tokenizer.config import TokenizerConfig

_FAMILY_DEFAULTS = {
    "siglip": ("gelu_pytorch_tanh", 1e-6),
    "siglip2": ("gelu_pytorch_tanh", 1e-6),
    "clip": ("quick_gelu", 1e-5),
    "dinov2": ("gelu", 1e-6),
}
"""The default activation and layer norm epsilon of each encoder family."""


def adapt_to_encoder(preset: TokenizerConfig, encoder: EncoderConfig) -> TokenizerConfig:
    """Return a tokenizer preset with its semantic encoder's type, sizes and normalisation set to `encoder`'s.

    The preset's stride and codes stay the same, and a preset that already describes this encoder is returned
    unchanged. Otherwise, SigLIP is used up to its last or its penultimate layer, whichever the preset's own
    encoder uses. CLIP and DINOv2 are always used whole.

    Raises:
        ValueError: the encoder cannot be a teacher.
    """
    vision = encoder.vision
    if getattr(vision, "num_register_tokens", 0) or not getattr(vision, "qkv_bias", True):
        raise ValueError(f"{encoder.name!r} has registers or no attention biases, so it cannot be a teacher")
    if encoder.family == "clip" and encoder.projection_width is None:
        raise ValueError(f"{encoder.name!r} lacks CLIP's projection, so it cannot be a teacher")
    sizes = _sizes(encoder, preset.stride)
    if replace(preset, **sizes) == preset and vision.num_hidden_layers >= preset.vision_layers:
        return preset
    is_whole = preset.vision_final_norm or encoder.family in ("clip", "dinov2")
    layers = vision.num_hidden_layers - (0 if is_whole else 1)
    return replace(
        preset, **sizes, **_normalization(encoder), vision_layers=layers, vision_final_norm=is_whole
    )


def _sizes(encoder: EncoderConfig, stride: int) -> dict[str, Any]:
    vision, (usual_activation, usual_eps) = encoder.vision, _FAMILY_DEFAULTS[encoder.family]
    width, patch = vision.hidden_size, vision.patch_size
    activation = "swiglu" if getattr(vision, "use_swiglu_ffn", False) else vision.hidden_act
    return {
        "vision": encoder.family,
        "vision_width": width,
        "vision_intermediate": getattr(vision, "intermediate_size", None) or int(vision.mlp_ratio * width),
        "vision_heads": vision.num_attention_heads,
        "vision_patches": getattr(vision, "num_patches", None) or (vision.image_size // patch) ** 2,
        "vision_resized_patch": None if patch == stride else patch,
        "vision_activation": None if activation == usual_activation else activation,
        "vision_norm_eps": None if vision.layer_norm_eps == usual_eps else vision.layer_norm_eps,
        "teacher_width": encoder.projection_width or width,
    }


def _normalization(encoder: EncoderConfig) -> dict[str, Any]:
    processor = encoder.image_processor()
    given = (processor.image_mean, processor.image_std) if processor.do_normalize else (0.0, 1.0)
    mean, std = ((one,) * 3 if isinstance(one, int | float) else tuple(one) for one in given)
    return {} if mean == std == (0.5,) * 3 else {"vision_mean": mean, "vision_std": std}
