"""Write small networks with random weights and published architectures, so that no check needs a download."""

from __future__ import annotations

import importlib
from pathlib import Path
from typing import Any

import torch

from nextscale.jobs.common.vlm.settings import TransformersModel

_WORDS = ["<unk>", "</s>", "<image>", "a", "rose", ".", *"0123456789"]
_VLM_SIZES = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}


@torch.random.fork_rng(devices=[])
def save_autoencoder(folder: Path) -> None:
    """Write an autoencoder with the architecture of Stable Diffusion's."""
    torch.manual_seed(0)
    importlib.import_module("diffusers").AutoencoderKL(
        block_out_channels=(16, 16, 32, 32),
        down_block_types=["DownEncoderBlock2D"] * 4,
        up_block_types=["UpDecoderBlock2D"] * 4,
        norm_num_groups=4,
    ).save_pretrained(folder)


@torch.random.fork_rng(devices=[])
def save_dinov2(folder: Path) -> None:
    """Write a DINOv2 encoder and its image processor."""
    transformers = importlib.import_module("transformers")
    torch.manual_seed(0)
    sizes = {"hidden_size": 64, "num_hidden_layers": 2, "num_attention_heads": 2}
    config = transformers.Dinov2Config(**sizes, image_size=112, patch_size=14)
    transformers.Dinov2Model(config).save_pretrained(folder)
    crop = {"size": {"shortest_edge": 112}, "crop_size": {"height": 112, "width": 112}}
    transformers.BitImageProcessor(**crop).save_pretrained(folder)


def save_vlm(folder: Path, language_model: str = "llama", spread: float = 0.02) -> TransformersModel:
    """Write a LLaVA and its processor, and return the section `vlm` that names them.

    `spread` is the standard deviation of the weights. With the usual one, all images get the same answer.
    """
    transformers, tokenizers = map(importlib.import_module, ("transformers", "tokenizers"))
    sizes = _VLM_SIZES | {"initializer_range": spread}
    words = tokenizers.Tokenizer(tokenizers.models.WordLevel({w: n for n, w in enumerate(_WORDS)}, "<unk>"))
    words.pre_tokenizer = tokenizers.pre_tokenizers.WhitespaceSplit()
    special = {"unk_token": "<unk>", "eos_token": "</s>", "extra_special_tokens": {"image_token": "<image>"}}
    transformers.LlavaProcessor(
        transformers.CLIPImageProcessor(size={"shortest_edge": 16}, crop_size=16),
        transformers.PreTrainedTokenizerFast(tokenizer_object=words, **special),
        patch_size=8,
        num_additional_image_tokens=1,
        vision_feature_select_strategy="default",
        chat_template="<image> a",
    ).save_pretrained(folder)
    text = sizes | {"num_key_value_heads": 2, "head_dim": 8, "vocab_size": len(_WORDS), "eos_token_id": 1}
    config = transformers.LlavaConfig(
        vision_config=transformers.CLIPVisionConfig(**sizes, image_size=16, patch_size=8),
        text_config=transformers.AutoConfig.for_model(language_model, **text),
        image_token_index=_WORDS.index("<image>"),
        vision_feature_layer=-1,
        initializer_range=spread,
    )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        transformers.LlavaForConditionalGeneration(config).save_pretrained(folder)
    limits: dict[str, Any] = {"max_tokens": 2, "attempts": 1, "max_malformed": 1, "max_identical": None}
    return TransformersModel(model=str(folder), **limits)
