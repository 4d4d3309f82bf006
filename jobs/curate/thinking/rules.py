"""Limits that instructions and reasoning must meet to be kept, and the pictures of a source's triplets."""

from __future__ import annotations

from collections.abc import Callable

import pyarrow as pa

from nextscale.jobs.curate.pictures import rules as pictures
from nextscale.jobs.curate.rules import Rule
from nextscale.jobs.media.words import fold, letters, words


def new_words(triplets: pa.Table) -> list[int]:
    """How many different words the reasoning has that the instruction does not have."""
    pairs = zip(triplets["instruction"].to_pylist(), triplets["reasoning"].to_pylist(), strict=True)
    return [len(_words(reasoning) - _words(instruction)) for instruction, reasoning in pairs]


def _words(text: str) -> set[str]:
    """The different words of a text, without case and punctuation."""
    return set(words("".join(letter if letter.isalnum() else " " for letter in fold(text))))


def _each(column: str, measure: Callable[[str], int]) -> Callable[[pa.Table], list[int]]:
    return lambda triplets: [measure(text) for text in triplets[column].to_pylist()]


TEXT_RULES = (
    Rule("no_instruction", "min_instruction", _each("instruction", letters), "letters of the instruction"),
    Rule("instruction_long", "max_instruction", _each("instruction", len), "characters of the instruction"),
    Rule("no_reasoning", "min_reasoning", _each("reasoning", letters), "letters of the reasoning"),
    Rule("reasoning_long", "max_reasoning", _each("reasoning", len), "characters of the reasoning"),
    Rule(
        "only_repeats", "min_new_words", new_words, "words of the reasoning that are not in the instruction"
    ),
)
"""For all documents, in the order in which they are tried."""

RULES = (*pictures.RULES, *TEXT_RULES)
"""For triplets of a source, whose pictures have not been filtered before."""
