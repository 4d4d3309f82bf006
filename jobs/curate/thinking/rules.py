"""The filter rules that the instruction, the reasoning and the image of a triplet must pass to be kept."""

from __future__ import annotations

from collections.abc import Callable

import pyarrow as pa

from nextscale.infra.words import fold, letters, words
from nextscale.jobs.curate.pictures import rules as pictures
from nextscale.jobs.curate.rules import Rule


def new_words(triplets: pa.Table) -> list[int]:
    """Count, for each triplet, the distinct words of the reasoning that do not occur in the instruction."""
    pairs = zip(triplets["instruction"].to_pylist(), triplets["reasoning"].to_pylist(), strict=True)
    return [len(_words(reasoning) - _words(instruction)) for instruction, reasoning in pairs]


def _words(text: str) -> set[str]:
    """Return the set of words in a text, ignoring case and punctuation."""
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
"""The rules for the instruction and the reasoning of every triplet, in the order in which they apply."""

RULES = (*pictures.RULES, *TEXT_RULES)
"""The rules for a source's own triplets. They include the image rules, as these images are unfiltered."""
