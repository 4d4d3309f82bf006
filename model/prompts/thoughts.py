"""Tokenize the `<think>` block at the start of an answer with the language model's own tokens.

A text tokenizer spells its special tokens out, so that no text can forge a turn. A model that reasons must
nevertheless learn the two tokens around its reasoning.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from itertools import groupby
from typing import Protocol, runtime_checkable

from nextscale.model.text import TextTokenizer

_OPEN, _CLOSE = "<think>", "</think>"

EMPTY_THOUGHTS = _OPEN + _CLOSE


@runtime_checkable
class _WithVocabulary(Protocol):
    def __hash__(self) -> int: ...

    def vocabulary(self) -> dict[str, int]: ...


def encode_answer(answer: str, text: TextTokenizer) -> list[int]:
    """Return the token ids of an answer. Only a closed block at its start gets the model's own tokens."""
    start = answer.lstrip()
    has_block = start.startswith(_OPEN) and _CLOSE in start
    if not (has_block and isinstance(text, _WithVocabulary) and (ids := _find_ids(text))):
        return text.encode(answer)
    thoughts, _, rest = start.removeprefix(_OPEN).partition(_CLOSE)
    return [ids[0], *text.encode(thoughts), ids[1], *text.encode(rest)]


def decode_answer(ids: Sequence[int], text: TextTokenizer) -> str:
    """Return the text of an answer's token ids. Of all special tokens, only those around reasoning appear."""
    own = _find_ids(text) if isinstance(text, _WithVocabulary) else None
    tags = dict(zip(own, (_OPEN, _CLOSE), strict=True)) if own else {}
    return "".join(tag or text.decode(list(run)) for tag, run in groupby(ids, tags.get))


def has_thought_tokens(text: TextTokenizer) -> bool:
    """Return whether a text tokenizer has tokens of its own for the start and the end of reasoning."""
    return isinstance(text, _WithVocabulary) and _find_ids(text) is not None


@lru_cache(maxsize=4)
def _find_ids(text: _WithVocabulary) -> tuple[int, int] | None:
    """Return the ids of the tokens that open and close the block, or None if the tokenizer lacks them."""
    known = text.vocabulary()
    return (known[_OPEN], known[_CLOSE]) if _OPEN in known and _CLOSE in known else None
