"""Compute the quality statistics and the MinHash signatures of a batch of texts.

The statistics are those of Gopher's quality and repetition rules (Rae et al., arXiv 2112.11446, appendix A1).
Python looks at each distinct word of a batch once, and NumPy handles the occurrences.

Shapes: N texts, W words of all texts in order, V distinct words (the vocabulary), S shingles (word 5-grams).
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Sequence
from itertools import repeat
from typing import Any

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.words import fold_each, stands_alone, words
from nextscale.jobs.curate.scores.language import is_in_other_language
from nextscale.jobs.curate.text.minhash import compute_minhashes

Integers = npt.NDArray[np.int64]

SHINGLE_WORDS = 5

_STOP_WORDS = ("the", "be", "to", "of", "and", "that", "have", "with", "is", "are", "a", "in")
_STOP_NUMBERS = {word: number for number, word in enumerate(_STOP_WORDS, 1)}
_STOP_PHRASES = (
    *("的", "是", "在", "不", "有", "和"),  # Chinese
    *("の", "に", "は", "を", "が", "と", "で"),  # Japanese
    *("ที่", "และ", "ใน", "เป็น", "ของ"),  # Thai
    *("ທີ່", "ແລະ", "ໃນ", "ເປັນ", "ຂອງ"),  # Lao
    *("និង", "នៅ", "ជា", "ដែល", "ក្នុង"),  # Khmer
    *("သည်", "ကို", "များ", "နှင့်", "တွင်"),  # Burmese
)
"""The stop words of scripts without spaces between words. They are matched anywhere in the text."""

_LANGUAGES = ("en", "zh", "wuu", "yue", "ja", "th", "lo", "km", "my")
"""The languages that have stop words here."""
_MANY_STOP_WORDS = 6
"""The number of stop words from which a text's language is not identified, which saves most of the time."""

_USUAL_LENGTH = 5
"""The word length that is assumed for a character which counts as a whole word, as in Chinese."""

_PUNCTUATION = ".,;:!?\"'()[]。、「」『』《》"
_BULLETS = ("-", "*", "•", "‣", "·")
_ELLIPSES = ("...", "…")

_MIXER = 0x9E3779B97F4A7C15
"""An odd factor that spreads each bit of a word's hash over the higher bits: 2**64 over the golden ratio."""


class _Words:
    """The words of a batch of texts, as indices into their vocabulary."""

    def __init__(self, texts: Sequence[str]) -> None:
        # In ASCII, Arrow splits as `words` does, and creates no Python objects.
        spaced = pa.array(
            [one if one.isascii() else " ".join(words(one)) for one in texts], pa.large_string()
        )
        lists = pc.ascii_split_whitespace(spaced)
        is_word = pc.not_equal(lists.values, "")  # White space at either end gives an empty string.
        encoded = lists.values.filter(is_word).dictionary_encode()
        self.vocabulary: list[str] = encoded.dictionary.to_pylist()
        self.indices_W = np.asarray(encoded.indices, np.int64)
        self.texts_W = np.asarray(lists.value_parent_indices().filter(is_word))
        self.counts_N = np.bincount(self.texts_W, minlength=len(texts))

    def average(self, values_V: Integers | npt.NDArray[np.bool_]) -> npt.NDArray[np.float64]:
        """Return the mean of a value over each text's words, or 0 for a text without words."""
        sums_N = np.bincount(self.texts_W, values_V[self.indices_W], len(self.counts_N))
        return sums_N / np.maximum(1, self.counts_N)


def measure_texts(texts: Sequence[str]) -> list[dict[str, Any]]:
    """Return each text's statistics and signature: the columns of text/scored from `characters` onwards.

    A text's measures do not depend on the other texts. The statistics of an empty text are 0. The stop
    words and the word length of a text in another language are None, because their limits do not suit it.
    """
    if not texts:
        return []
    found = _Words(texts)
    vocabulary, characters_N = found.vocabulary, _to_array(map(len, texts))
    lowered = list(map(str.casefold, vocabulary))
    lengths_V = _to_array(map(len, vocabulary))
    letters = np.frombuffer("".join(vocabulary).encode("utf-32-le"), "<U1")
    has_letter_V = np.logical_or.reduceat(np.strings.isalpha(letters), lengths_V.cumsum() - lengths_V)
    # For printable ASCII, folding only changes the case, and no character stands alone.
    others = [n for n, word in enumerate(vocabulary) if not (word.isascii() and word.isprintable())]
    folded = lowered.copy()
    for n, word in zip(others, fold_each([vocabulary[n] for n in others]), strict=True):
        folded[n] = word
    lengths_V[[n for n in others if stands_alone(vocabulary[n])]] = _USUAL_LENGTH
    symbols_N = _to_array(text.count("#") + sum(map(text.count, _ELLIPSES)) for text in texts)
    stop_phrases_N = _to_array(
        not one.isascii() and sum(map(one.__contains__, _STOP_PHRASES)) for one in texts
    )
    bullets_N, ellipses_N, repeats_N = np.array(list(map(_measure_lines, texts))).T
    columns = {
        "characters": characters_N,
        "words": found.counts_N,
        "word_length": found.average(lengths_V),
        "symbols": symbols_N / np.maximum(1, found.counts_N),
        "alphabetic": found.average(has_letter_V),
        "stop_words": _count_stop_words(found, lowered) + stop_phrases_N,
        "bullet_lines": bullets_N,
        "ellipsis_lines": ellipses_N,
        "repeated_lines": repeats_N,
        "top_phrase": _measure_top_phrases(found, lowered) / np.maximum(1, characters_N),
    }
    rows = zip(*(one.tolist() for one in columns.values()), _compute_signatures(found, folded), strict=True)
    measured = [dict(zip((*columns, "signature"), row, strict=True)) for row in rows]
    for text, row in zip(texts, measured, strict=True):
        if row["stop_words"] < _MANY_STOP_WORDS and is_in_other_language(text, _LANGUAGES):
            row |= {"stop_words": None, "word_length": None}
    return measured


def _to_array(values: Iterable[int]) -> Integers:
    return np.fromiter(values, np.int64)


def _measure_lines(text: str) -> tuple[float, float, float]:
    """Return the fractions of non-empty lines that begin with a bullet, end in an ellipsis, and repeat."""
    lines = list(filter(None, map(str.strip, text.splitlines())))
    total = max(1, len(lines))
    return (
        sum(map(str.startswith, lines, repeat(_BULLETS))) / total,
        sum(map(str.endswith, lines, repeat(_ELLIPSES))) / total,
        (len(lines) - len(set(lines))) / total,
    )


def _count_stop_words(found: _Words, lowered: list[str]) -> Integers:
    """Count each text's distinct English stop words, given the vocabulary in lower case."""
    numbers_V = _to_array(map(_STOP_NUMBERS.get, map(str.strip, lowered, repeat(".,;:!?")), repeat(0)))
    occurs = np.zeros((len(found.counts_N), 1 + len(_STOP_WORDS)), np.int64)
    occurs[found.texts_W, numbers_V[found.indices_W]] = 1
    counts_N: Integers = occurs[:, 1:].sum(axis=1)
    return counts_N


def _measure_top_phrases(found: _Words, lowered: list[str]) -> Integers:
    """Count the characters in all occurrences of each text's most frequent word pair, if that pair repeats.

    Of equally frequent pairs, the first in alphabetical order counts.
    """
    ranks_V = np.asarray(pc.rank(pa.array(lowered, pa.large_string()), tiebreaker="dense"), np.int64)
    ranks_W, size = ranks_V[found.indices_W], len(lowered) + 1
    # A key sorts by the text, then by the first word, and then by the second word.
    keys = np.ravel_multi_index(
        (found.texts_W[1:], ranks_W[:-1], ranks_W[1:]), (len(found.counts_N), size, size)
    )
    keys, times = np.unique(keys[found.texts_W[1:] == found.texts_W[:-1]], return_counts=True)
    keys, times = keys[times > 1], times[times > 1]
    order = np.argsort(-times, kind="stable")
    texts, tops = np.unique(keys[order] // size**2, return_index=True)
    word_of_rank = np.zeros(size, np.int64)
    word_of_rank[ranks_V] = np.arange(len(lowered))
    firsts, seconds = word_of_rank[np.stack(np.divmod(keys[order[tops]] % size**2, size))].tolist()
    lengths = _to_array(
        len(lowered[first]) + len(lowered[second]) + (not stands_alone(lowered[first]))
        for first, second in zip(firsts, seconds, strict=True)
    )
    characters_N = np.zeros_like(found.counts_N)
    characters_N[texts] = times[order[tops]] * lengths
    return characters_N


def _compute_signatures(found: _Words, folded: list[str]) -> list[bytes]:
    """Return the MinHash signature of each text's shingles, given the vocabulary after `fold`.

    The punctuation around a word is ignored. A text of fewer than five words has one shingle. Signatures are
    stored, so a change of these hashes needs new versions of text/scored and web/scored.
    """
    plain = map(str.encode, map(str.strip, folded, repeat(_PUNCTUATION)))
    # The checksums start from 1, so that a word of only punctuation differs from the padding.
    hashes_V = np.fromiter(map(zlib.crc32, plain, repeat(1)), np.uint64)
    missing_N = np.maximum(0, SHINGLE_WORDS - found.counts_N)
    padded = np.insert(hashes_V[found.indices_W], np.repeat(found.counts_N.cumsum(), missing_N), 0)
    windows = np.zeros(len(padded) - SHINGLE_WORDS + 1, np.uint64)
    for position in range(SHINGLE_WORDS):
        windows ^= padded[position : position + len(windows)]
        windows *= _MIXER
        windows ^= windows >> 32
    # Four windows at the end of each text reach into the next text, and are skipped.
    shingles_N = found.counts_N + missing_N - (SHINGLE_WORDS - 1)
    skipped_S = np.repeat(np.arange(len(shingles_N)) * (SHINGLE_WORDS - 1), shingles_N)
    return compute_minhashes(windows[np.arange(len(skipped_S)) + skipped_S].astype(np.uint32), shingles_N)
