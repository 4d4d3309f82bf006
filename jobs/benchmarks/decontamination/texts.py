"""Measure how much of a benchmark's prompt a training text contains, using word n-grams.

The measure is the fraction of the prompt's words that lie in n-grams which the text also has. It depends
neither on the rest of the text nor on its line breaks. A prompt that is shorter than an n-gram matches only a
whole text, line or sentence, because "a photo of a dog" is part of countless captions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

import regex

from nextscale.infra.words import fold, words

Words = tuple[str, ...]

_NO_WORD = regex.compile(r"[^\p{L}\p{M}\p{N}]+")
_END = regex.compile(r"""[\n\r!?:;"“”。！？：]|\.(?!\d)""")

_FEWEST_IN_SENTENCE = 3
"""The minimum number of words for a short prompt to match one line or sentence of a longer text.

Shorter prompts, such as "Yes", occur everywhere.
"""


class PromptIndex:
    """An index of benchmark prompts by their word n-grams.

    A search takes time linear in the length of the text plus, at worst, the size of the index.
    """

    def __init__(self, prompts: Iterable[str], ngram: int) -> None:
        self._ngram, self._lengths = ngram, list[int]()
        self._short: dict[Words, int] = {}
        self._places = defaultdict[Words, list[tuple[int, int]]](list)
        """The occurrences of each n-gram, as pairs of a prompt's number and the position in that prompt."""
        for number, prompt in enumerate(map(_words, prompts)):
            self._lengths.append(len(prompt))
            if 0 < len(prompt) < ngram:
                self._short.setdefault(prompt, number)
            for position, gram in enumerate(self._grams(prompt)):
                self._places[gram].append((number, position))

    def best(self, text: str) -> tuple[float, int | None]:
        """Find the prompt that the text covers most. Return the covered fraction and the prompt's number.

        Ties go to the first prompt. The result is (0, None) if no prompt matches.
        """
        whole = _words(text)
        covered = defaultdict[int, set[int]](set)
        for gram in {gram for gram in self._grams(whole) if gram in self._places}:
            for number, position in self._places[gram]:
                covered[number].update(range(position, position + self._ngram))
        shares = {number: len(found) / self._lengths[number] for number, found in covered.items()}
        if self._short:
            parts = (_words(part) for part in {*text.splitlines(), *_END.split(text)})
            equal = (whole, *(one for one in parts if len(one) >= _FEWEST_IN_SENTENCE))
            shares |= {self._short[one]: 1.0 for one in equal if one in self._short}
        first = min(shares, key=lambda number: (-shares[number], number), default=None)
        return (0.0, None) if first is None else (shares[first], first)

    def _grams(self, some: Words) -> Iterator[Words]:
        return (some[start : start + self._ngram] for start in range(len(some) - self._ngram + 1))


def _words(text: str) -> Words:
    """Split a text into words, ignoring case and punctuation.

    In scripts without spaces, each character is a word.
    """
    return tuple(words(_NO_WORD.sub(" ", fold(text))))
