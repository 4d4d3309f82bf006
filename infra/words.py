"""Split text into words and match phrases, in scripts with and without spaces between words.

Chinese, Japanese, Thai, Lao, Khmer and Burmese are written without spaces, so finding their word boundaries
would need a dictionary. Here, each of their characters counts as a word, and a phrase may start at any
character.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable, Sequence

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

_WORD = regex.compile(rf"{_ALONE}\p{{M}}*\p{{P}}*|[\S--{_ALONE}]+", regex.V1)
_STANDS_ALONE = regex.compile(_ALONE, regex.V1)
_PLAIN_BYTES = bytes([*range(0x1C), *range(0x20, 0x80)])
_NEEDS_RULES = regex.compile(rf"[{_ALONE}\x1c-\x1f]", regex.V1)
"""The characters at which `str.split` and `_WORD` disagree. Only Python takes 1C to 1F for white space."""

_SYLLABLE = regex.compile(rf"[{_ALONE}{_KATAKANA}\p{{Hangul}}]", regex.V1)

_SPELLINGS = {
    **dict.fromkeys("\N{RIGHT SINGLE QUOTATION MARK}\N{MODIFIER LETTER APOSTROPHE}", "'"),
    **dict.fromkeys("\N{HYPHEN}\N{NON-BREAKING HYPHEN}", "-"),
    **dict.fromkeys("\N{SOFT HYPHEN}\N{ZERO WIDTH SPACE}\N{WORD JOINER}\N{ZERO WIDTH NO-BREAK SPACE}", ""),
}


def words(text: str) -> list[str]:
    """Split text at whitespace, keeping punctuation. In scripts without spaces, each character is a word."""
    # Looking up a character's script is slow, so ASCII is removed first.
    others = text.encode(errors="surrogatepass").translate(None, _PLAIN_BYTES).decode(errors="surrogatepass")
    found: list[str] = _WORD.findall(text) if _NEEDS_RULES.search(others) else text.split()
    return found


def stands_alone(word: str) -> bool:
    """Return whether a word starts with a character of a script that is written without spaces."""
    return _STANDS_ALONE.match(word) is not None


def letters(text: str) -> int:
    """Return the length of a text, counting each character that stands for a syllable or word as three."""
    return len(text) if text.isascii() else len(text) + 2 * len(_SYLLABLE.findall(text))


def fold(text: str) -> str:
    """Normalise a text for comparison: its case, width, spaces, hyphens, apostrophes and accent encoding."""
    return " ".join(_normalise(text).split())


def fold_each(found: Sequence[str]) -> list[str]:
    """Apply `fold` to each of the words of a text, in one pass over the text."""
    # Normalisation neither changes a line feed nor produces one, and joins no characters across it.
    joined = _normalise("\n".join(found))
    folded = joined.split("\n") if found else []
    # Some characters become several with a space, such as a spacing accent.
    return folded if folded == joined.split() else [" ".join(word.split()) for word in folded]


def _normalise(text: str) -> str:
    folded = unicodedata.normalize("NFKC", _respell(text)).casefold()
    return _respell(unicodedata.normalize("NFKC", folded))


def _respell(text: str) -> str:
    # `str.translate` would look up every character in a dictionary.
    for spelling, usual in _SPELLINGS.items():
        text = text.replace(spelling, usual)
    return text


def whole_words(phrases: Iterable[str]) -> regex.Pattern[str]:
    """Compile a pattern that finds any of the phrases as whole words, in a text normalised by `fold`."""
    return regex.compile("|".join(map(_whole, filter(None, map(fold, phrases)))) or r"(?!)", regex.V1)


def _whole(phrase: str) -> str:
    before = next(edge[1] for edge in _EDGES if regex.match(edge[0], phrase[0], regex.V1))
    after = next(edge[2] for edge in _EDGES if regex.match(edge[0], phrase[-1], regex.V1))
    return f"{before}{regex.escape(phrase)}{after}"


_CONTROLS = re.compile(r"[\x00-\x08\x0e-\x1b\x7f-\x84\x86-\x9f]")
"""The control characters that are not white space. Unicode guarantees that there will be no others."""


def normalise(text: str) -> str:
    """Apply Unicode NFC, remove control characters, and collapse each run of whitespace to one space."""
    composed = unicodedata.normalize("NFC", text)
    # Most captions need no more work. A printable text has no white space except plain spaces.
    if composed.isprintable() and "  " not in composed:
        return composed.strip()
    return " ".join(_CONTROLS.sub("", composed.replace("\ufeff", "")).split())
