"""The text tokenizer and the untrained backbone of the `emoji` recipe, with many tokens for each name.

A small transformer needs hundreds of looks at a drawing to store it in weights that all things share.
Embeddings belong to one thing each, so they learn sooner, and cost no compute when they are not used.

Shapes: V text ids, N names, K tokens of a name, E hidden width.
"""

from __future__ import annotations

import re
import string
from collections.abc import Sequence
from pathlib import Path

from emoji_scenes import caption_words
from emoji_things import Thing
from tokenizers import Regex, Tokenizer, decoders, models, normalizers, pre_tokenizers

NAME_TOKENS = 20

_END, _UNKNOWN, _ROLES = "<|endoftext|>", "<|unknown|>", ["<|user|>", "<|assistant|>"]
_CHAT = (
    "{% for turn in messages %}<|{{ turn.role }}|>{{ turn.content }}"
    "{% if turn.role == 'assistant' %}" + _END + "{% endif %}{% endfor %}"
)
_PLAIN = normalizers.BertNormalizer()
"""Ignores case and accents."""

_SIZES = {"hidden_size": 192, "num_hidden_layers": 3, "intermediate_size": 384}
_HEADS = 6


def write_text_tokenizer(folder: Path, things: Sequence[Thing]) -> list[str]:
    """Write a tokenizer that has `NAME_TOKENS` for each thing, and one for each other word of the captions.

    A thing's synonyms get the tokens of its name. Unknown words are spelt out.

    Returns:
        Its tokens, by id.
    """
    from transformers import PreTrainedTokenizerFast  # takes seconds

    words, letters = caption_words(), string.ascii_lowercase + string.digits
    named = {
        _PLAIN.normalize_str(name): _tokens(thing)
        for thing in things
        for name in (*thing.synonyms, thing.name)
        if name not in words
    }
    tokens = [_END, _UNKNOWN, *_ROLES, *sorted({*words, *letters, "."}), *(f"##{one}" for one in letters)]
    tokens += [token for thing in things for token in _tokens(thing)]
    tokenizer = Tokenizer(models.WordPiece({token: n for n, token in enumerate(tokens)}, unk_token=_UNKNOWN))
    # Long names first, so that `cat face` is not taken for `cat`.
    replacements = [
        normalizers.Replace(Regex(rf"(?<![\w#]){re.escape(name)}(?![\w#])"), f" {' '.join(named[name])} ")
        for name in sorted(named, key=len, reverse=True)
    ]
    tokenizer.normalizer = normalizers.Sequence([_PLAIN, *replacements])
    tokenizer.pre_tokenizer = pre_tokenizers.Split(Regex(r"[\w#]+|\S"), "removed", invert=True)
    first_alone = decoders.Replace(Regex(r"(?<=\w)#0$"), ""), decoders.Replace(Regex(r"^\w+#\d+$"), "##")
    tokenizer.decoder = decoders.Sequence([*first_alone, decoders.Replace("_", " "), decoders.WordPiece()])
    special = {"eos_token": _END, "unk_token": _UNKNOWN, "extra_special_tokens": _ROLES}
    PreTrainedTokenizerFast(tokenizer_object=tokenizer, chat_template=_CHAT, **special).save_pretrained(
        folder
    )
    return tokens


def write_backbone(folder: Path, tokens: Sequence[str], seed: int) -> None:
    """Write a Qwen2 with random weights, in which the nth tokens of all names start out alike.

    Attention can then learn once, for all things, which of a name's tokens a place in the image reads.
    """
    import torch
    from transformers import Qwen2Config, Qwen2ForCausalLM

    from nextscale.model.pretrained import quiet

    heads = {"num_attention_heads": _HEADS, "num_key_value_heads": _HEADS}
    rope = {"rope_type": "default", "rope_theta": 100_000.0}
    torch.manual_seed(seed)
    model = Qwen2ForCausalLM(Qwen2Config(vocab_size=len(tokens), rope_parameters=rope, **_SIZES, **heads))
    with torch.no_grad():
        model.lm_head.weight.normal_(std=0.07)  # the head's rows for codes get the same length, about 1
        embeddings_VE = model.model.embed_tokens.weight.normal_(std=0.5)
        first = next(n for n, token in enumerate(tokens) if re.fullmatch(r"\w+#0", token))
        names_NKE = embeddings_VE[first:].view(-1, NAME_TOKENS, embeddings_VE.shape[1])
        names_NKE.mul_(0.2).add_(0.5 * torch.randn_like(names_NKE[0]))
        for layer in model.model.layers:  # so that places prefer different tokens from the start
            layer.self_attn.q_proj.weight.mul_(3)
            layer.self_attn.k_proj.weight.mul_(3)
    with quiet():
        model.save_pretrained(folder)


def _tokens(thing: Thing) -> list[str]:
    joined = re.sub(r"\W+", "_", _PLAIN.normalize_str(thing.name))
    return [f"{joined}#{number}" for number in range(NAME_TOKENS)]
