"""A LLaVA with a few random weights, which needs no download."""

import tokenizers
import torch
import transformers

from nextscale.jobs.common.vlm.settings import TransformersModel

_WORDS = ["<unk>", "</s>", "<image>", "a", "rose", ".", *"0123456789"]
_SIZES = {"hidden_size": 16, "intermediate_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}


def save_vlm(folder, language_model="llama"):
    """Write the model and its processor, and return the section `vlm` that names them."""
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
    text = _SIZES | {"num_key_value_heads": 2, "head_dim": 8, "vocab_size": len(_WORDS), "eos_token_id": 1}
    config = transformers.LlavaConfig(
        vision_config=transformers.CLIPVisionConfig(**_SIZES, image_size=16, patch_size=8),
        text_config=transformers.AutoConfig.for_model(language_model, **text),
        image_token_index=_WORDS.index("<image>"),
        vision_feature_layer=-1,
    )
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        transformers.LlavaForConditionalGeneration(config).save_pretrained(folder)
    limits = {"max_tokens": 2, "attempts": 1, "max_malformed": 1, "max_identical": None}
    return TransformersModel(model=str(folder), **limits)
