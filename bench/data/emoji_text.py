"""Build the text tokenizer of the `emoji` recipe, with one token per emoji and one per other caption word."""

from __future__ import annotations

import re
import string
from collections.abc import Sequence
from pathlib import Path

from tokenizers import Regex, Tokenizer, decoders, models, normalizers, pre_tokenizers

from bench.data.emoji_scenes import caption_words
from bench.data.emoji_things import Thing

_END, _UNKNOWN, _ROLES = "<|endoftext|>", "<|unknown|>", ["<|user|>", "<|assistant|>"]
_CHAT = (
    "{% for turn in messages %}<|{{ turn.role }}|>{{ turn.content }}"
    "{% if turn.role == 'assistant' %}" + _END + "{% endif %}{% endfor %}"
)
_PLAIN = normalizers.BertNormalizer()
"""The text normaliser, which lowercases text and strips accents."""


def write_text_tokenizer(folder: Path, things: Sequence[Thing]) -> None:
    """Build the word-level text tokenizer for emoji captions, and save it to a folder.

    An emoji's synonyms map to the token of its name. Unknown words are spelt out letter by letter.
    """
    from transformers import PreTrainedTokenizerFast  # This import takes seconds.

    words, letters = caption_words(), string.ascii_lowercase + string.digits
    named = {
        _PLAIN.normalize_str(name): re.sub(r"\W+", "_", _PLAIN.normalize_str(thing.name))
        for thing in things
        for name in (*thing.synonyms, thing.name)
        if name not in words
    }
    whole = sorted({*words, *letters, ".", *named.values()})
    tokens = [_END, _UNKNOWN, *_ROLES, *whole, *(f"##{one}" for one in letters)]
    tokenizer = Tokenizer(models.WordPiece({token: n for n, token in enumerate(tokens)}, unk_token=_UNKNOWN))
    # Replace long names first, so that `cat face` is not mistaken for `cat`.
    replacements = [
        normalizers.Replace(Regex(rf"(?<!\w){re.escape(name)}(?!\w)"), f" {named[name]} ")
        for name in sorted(named, key=len, reverse=True)
        if name != named[name]
    ]
    tokenizer.normalizer = normalizers.Sequence([_PLAIN, *replacements])
    tokenizer.pre_tokenizer = pre_tokenizers.Split(Regex(r"\w+|\S"), "removed", invert=True)
    tokenizer.decoder = decoders.Sequence([decoders.Replace("_", " "), decoders.WordPiece()])
    special = {"eos_token": _END, "unk_token": _UNKNOWN, "extra_special_tokens": _ROLES}
    PreTrainedTokenizerFast(tokenizer_object=tokenizer, chat_template=_CHAT, **special).save_pretrained(
        folder
    )
