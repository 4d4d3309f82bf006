"""Published diffusion models as diffusers writes them: tiny ones with weights, large ones without."""

from __future__ import annotations

import json
import string
from pathlib import Path
from typing import Any

import diffusers
import torch
from transformers import CLIPTextConfig, CLIPTextModel, CLIPTokenizer, T5Config, T5EncoderModel, T5Tokenizer

FLUX_SCHEDULE = {"shift": 3.0, "use_dynamic_shifting": True}


def _clip() -> dict[str, Any]:
    letters = [*string.ascii_lowercase, *(f"{letter}</w>" for letter in string.ascii_lowercase)]
    vocabulary = {token: n for n, token in enumerate([*letters, "<|startoftext|>", "<|endoftext|>"])}
    sizes = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = CLIPTextConfig(vocab_size=54, bos_token_id=52, eos_token_id=53, **sizes)
    tokenizer = CLIPTokenizer(vocabulary, [], model_max_length=77)
    return {"text_encoder": CLIPTextModel(config), "tokenizer": tokenizer}


def _vae(**more: Any) -> Any:
    return diffusers.AutoencoderKL(
        block_out_channels=(8,) * 4,
        down_block_types=("DownEncoderBlock2D",) * 4,
        up_block_types=("UpDecoderBlock2D",) * 4,
        norm_num_groups=2,
        **more,
    )


def tiny_unet(prediction: str = "v_prediction", **unet: Any) -> Any:
    """A pipeline of Stable Diffusion 2's kind, with random weights."""
    torch.manual_seed(0)
    network = diffusers.UNet2DConditionModel(
        block_out_channels=(16, 16),
        layers_per_block=1,
        down_block_types=("CrossAttnDownBlock2D", "DownBlock2D"),
        up_block_types=("UpBlock2D", "CrossAttnUpBlock2D"),
        attention_head_dim=2,
        norm_num_groups=2,
        use_linear_projection=True,
        **{"cross_attention_dim": 16} | unet,
    )
    # Like that of Stable Diffusion 2.1 base, it does not say whether to clip.
    scheduler = diffusers.PNDMScheduler(
        beta_start=0.00085,
        beta_end=0.012,
        beta_schedule="scaled_linear",
        prediction_type=prediction,
        steps_offset=1,
    )
    unused = {"safety_checker": None, "feature_extractor": None, "requires_safety_checker": False}
    return diffusers.StableDiffusionPipeline(
        vae=_vae(), unet=network, scheduler=scheduler, **_clip(), **unused
    )


def tiny_flux(distilled: bool = True) -> Any:
    """A pipeline of FLUX.1's kind, with random weights: like dev, or else like schnell."""
    torch.manual_seed(0)
    network = diffusers.FluxTransformer2DModel(
        in_channels=16,
        num_layers=1,
        num_single_layers=1,
        attention_head_dim=8,
        num_attention_heads=2,
        joint_attention_dim=8,
        pooled_projection_dim=16,
        guidance_embeds=distilled,
        axes_dims_rope=(2, 2, 4),
    )
    pieces = [(piece, -1.0) for piece in ("<pad>", "</s>", "<unk>", "▁", *string.ascii_lowercase)]
    t5 = T5Config(vocab_size=len(pieces), d_model=8, d_kv=4, d_ff=8, num_layers=1, num_heads=1)
    return diffusers.FluxPipeline(
        scheduler=diffusers.FlowMatchEulerDiscreteScheduler(**FLUX_SCHEDULE if distilled else {}),
        vae=_vae(shift_factor=0.1159, scaling_factor=0.3611),
        text_encoder_2=T5EncoderModel(t5).eval(),
        tokenizer_2=T5Tokenizer(pieces, extra_ids=0),
        transformer=network,
        **_clip(),
    )


_VAE = {
    "block_out_channels": [128, 256, 512, 512],
    "down_block_types": ["DownEncoderBlock2D"] * 4,
    "up_block_types": ["UpDecoderBlock2D"] * 4,
    "layers_per_block": 2,
}

STABLE_DIFFUSION_2 = {
    "vae": _VAE,
    "unet": {
        "block_out_channels": [320, 640, 1280, 1280],
        "layers_per_block": 2,
        "down_block_types": [*["CrossAttnDownBlock2D"] * 3, "DownBlock2D"],
        "up_block_types": ["UpBlock2D", *["CrossAttnUpBlock2D"] * 3],
        "attention_head_dim": [5, 10, 20, 20],
        "cross_attention_dim": 1024,
        "norm_num_groups": 32,
    },
    "text_encoder": {"hidden_size": 1024, "intermediate_size": 4096, "num_hidden_layers": 23},
}


def large_flux(double: int = 19, single: int = 38) -> dict[str, dict[str, Any]]:
    """The sizes of FLUX.1's parts, with so many blocks."""
    return {
        "vae": _VAE | {"latent_channels": 16},
        "transformer": {
            "in_channels": 64,
            "num_layers": double,
            "num_single_layers": single,
            "attention_head_dim": 128,
            "num_attention_heads": 24,
            "joint_attention_dim": 4096,
            "pooled_projection_dim": 768,
            "axes_dims_rope": [16, 56, 56],
        },
        "text_encoder": {"hidden_size": 768, "intermediate_size": 3072, "num_hidden_layers": 12},
        "text_encoder_2": {"d_model": 4096, "d_kv": 64, "d_ff": 10240, "num_layers": 24, "num_heads": 64},
    }


def change(folder: Path, parts: dict[str, dict[str, Any]]) -> None:
    """Change the configurations of a saved pipeline, whose weights then no longer fit."""
    for part, changes in parts.items():
        path = folder / part / "config.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | changes))
