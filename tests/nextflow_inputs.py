"""A tiny random language model, and the overrides with which the recipe `nextflow` runs without downloads."""

import torch
from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

from nextscale.model.text import BUILTIN_FILE
from tests.unified_inputs import shrink_captioned_steps, write_unified_inputs

STAGES = ("alignment", "pretrain_small", "pretrain_large", "continued", "sft")

_CHAT = (
    "{% for m in messages %}<|im_start|>{{ m.role }}\n{{ m.content }}<|im_end|>\n{% endfor %}"
    "{% if add_generation_prompt %}<|im_start|>assistant\n{% endif %}"
)


def write_language_model(folder, **sizes):
    """Save a random Llama with a chat template, as transformers publishes one, and return its folder."""
    tokenizer = PreTrainedTokenizerFast(
        tokenizer_file=str(BUILTIN_FILE),
        eos_token="<|im_end|>",
        additional_special_tokens=["<|im_start|>"],
        chat_template=_CHAT,
    )
    tokenizer.save_pretrained(folder)
    config = {"hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 1, "num_attention_heads": 2}
    config = LlamaConfig(vocab_size=len(tokenizer), tie_word_embeddings=True, **config | sizes)
    if sizes:  # The weights of a large model are never read.
        config.save_pretrained(folder)
    else:
        torch.manual_seed(0)
        LlamaForCausalLM(config).save_pretrained(folder)
    return str(folder)


def write_nextflow_inputs(folder):
    """Write the data of `write_unified_inputs` and a language model, and return overrides without sources."""
    shared = write_unified_inputs(folder) | shrink_captioned_steps(folder)
    overrides = {key: one for key, one in shared.items() if not key.startswith(("model.", "stages."))}
    overrides |= {
        "model.pretrained": write_language_model(folder / "language-model"),
        "curation.t2i.embedding.encoder": shared["curation.subject.encoder"],
        "replay.texts": {"count": 16, "tokens": 12},
        "reinforcement.steps": 2,
        "reinforcement.threads": 1,
        "metrics": None,
    }
    for stage in STAGES:
        own = {"steps": 4, "warmup_steps": 1, "checkpoint_every": 2, "packing.max_tokens": 512, "threads": 1}
        overrides |= {f"stages.{stage}.{key}": value for key, value in own.items()}
    # The last stage trains all weights, as on a GPU, and the others the LoRA of a CPU.
    own = {"trainable": "all", "lora": None, "optimizer": "adamw", "learning_rate": 5e-5}
    return overrides | {f"stages.sft.{key}": value for key, value in own.items()}
