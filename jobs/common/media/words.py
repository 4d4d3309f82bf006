"""Split text into words and match phrases, in scripts with and without spaces between words.

Chinese, Japanese, Thai, Lao, Khmer and Burmese are written without spaces, so finding their word boundaries
would need a dictionary. Here, each of their characters counts as a word, and a phrase may start at any
character.
"""

from __future__ import annotations

import unicodedata
from collections.abc import Iterable

import regex

_ALONE = r"[\p{Han}\p{Hiragana}\p{Bopomofo}\p{Yi}\p{Line_Break=Complex_Context}]"
"""The character class of the scripts that are written without spaces."""

_KATAKANA = r"[\p{Katakana}\N{KATAKANA-HIRAGANA PROLONGED SOUND MARK}]"
_LETTER = rf"[\w--{_ALONE}--{_KATAKANA}--\p{{Hangul}}]"

_EDGES = (
    (_ALONE, "", r"(?!\p{M})"),
    (_KATAKANA, f"(?<!{_KATAKANA})", f"(?!{_KATAKANA})"),
    (r"\p{Hangul}", r"(?<!\p{Hangul})", ""),  # Particles follow a Korean noun without a space.
    ("", f"(?<!{_LETTER})", f"(?!{_LETTER})"),
)
"""The word boundary rules for each script.

Each entry has a pattern for a phrase's first or last character, the assertion to put before the phrase, and
the assertion to put after it.
"""

_WORD = regex.compile(rf"{_ALONE}\p{{M}}*\p{{P}}*|(?:(?!{_ALONE})\S)+", regex.V1)
_STANDS_ALONE = regex.compile(_ALONE, regex.V1)

_SYLLABLE = regex.compile(rf"[{_ALONE}{_KATAKANA}\p{{Hangul}}]", regex.V1)

_SPELLINGS = str.maketrans(
    {
        **dict.fromkeys("\N{RIGHT SINGLE QUOTATION MARK}\N{MODIFIER LETTER APOSTROPHE}", "'"),
        **dict.fromkeys("\N{HYPHEN}\N{NON-BREAKING HYPHEN}", "-"),
        **dict.fromkeys(
            "\N{SOFT HYPHEN}\N{ZERO WIDTH SPACE}\N{WORD JOINER}\N{ZERO WIDTH NO-BREAK SPACE}", None
        ),
    }
)


def words(text: str) -> list[str]:
    """Split text at whitespace, keeping punctuation. In scripts without spaces, each character is a word."""
    found: list[str] = _WORD.findall(text)
    return found


def stands_alone(word: str) -> bool:
    """Return whether a word starts with a character of a script that is written without spaces."""
    return _STANDS_ALONE.match(word) is not None


def letters(text: str) -> int:
    """Return the length of a text, counting each character that stands for a syllable or word as three."""
    return len(text) + 2 * len(_SYLLABLE.findall(text))


def fold(text: str) -> str:
    """Normalise a text for comparison: its case, width, spaces, hyphens, apostrophes and accent encoding."""
    folded = unicodedata.normalize("NFKC", text.translate(_SPELLINGS)).casefold()
    return " ".join(unicodedata.normalize("NFKC", folded).translate(_SPELLINGS).split())


def whole_words(phrases: Iterable[str]) -> regex.Pattern[str]:
    """Compile a pattern that finds any of the phrases as whole words, in a text normalised by `fold`."""
    return regex.compile("|".join(map(_whole, filter(None, map(fold, phrases)))) or r"(?!)", regex.V1)


def _whole(phrase: str) -> str:
    before = next(edge[1] for edge in _EDGES if regex.match(edge[0], phrase[0], regex.V1))
    after = next(edge[2] for edge in _EDGES if regex.match(edge[0], phrase[-1], regex.V1))
    return f"{before}{regex.escape(phrase)}{after}"
