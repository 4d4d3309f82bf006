"""Recognise the texts that may say "left" or "right", because their images must not be mirrored."""

from __future__ import annotations

import regex

from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.jobs.curate.scores.language import is_in_other_language

_SIDES = {
    "en": r"\b(?:left|right)",
    "de nl": r"\b(?:link(?:s|e[mnrs]?)|recht(?:s|e[mnrs]?))",
    "fr": r"\b(?:gauche|droit)",
    "es pt gl it ca": r"\b(?:izquierd|derech|es?querd|esquerr|direit|dereit|dret|sinistr|destr[aeio]\b)",
    "sv da no nn": r"\b(?:vänst|venstre|hög(?:er|ra)|høj?y?re|høgre)",
    "pl": r"\b(?:lew[aąeoy](?!is)|praw[aąeoy])",
    "cs sk hr": r"\b(?:(?:v|na|z)?(?:lev|ľav|prav)[áéýoua]|lijev|desn)",
    "ro": r"\b(?:st[âîa]ng[aăi]?\b|dreapt)",
    "fi": r"\b(?:vase[mn]|oike[ai])",
    "tr": r"\b(?:sol(?:d[ae]|un)|sağ)",
    "id ms vi": r"\b(?:kiri|kanan|trái|phải)\b",
    "ru uk bg": r"\b(?:с|в|на|з|от)?(?:л[еія]в|прав|д[ея]сн)",
    "zh wuu yue ja": "[左右]|ひだり|みぎ",
    "ko": "왼|오른|[좌우]측|좌우",
}
"""The patterns for the words for left and right, by the codes of their languages."""
_ANY_SIDE = regex.compile("|".join(_SIDES.values()), regex.IGNORECASE)
_OTHER_SCRIPT = regex.compile(
    r"[^\P{L}\p{Latin}\p{Cyrillic}\p{Han}\p{Hiragana}\p{Katakana}\p{Hangul}\p{Common}]"
)
_LANGUAGES = " ".join(_SIDES).split()


def names_a_side(document: Document) -> bool:
    """Return whether a document's text may say "left" or "right", so that its image must not be flipped.

    A text in a language that has no words in `_SIDES` may say anything.
    """
    text = " ".join(one.text for one in document.segments if isinstance(one, TextSegment))
    return bool(_ANY_SIDE.search(text) or _OTHER_SCRIPT.search(text)) or is_in_other_language(
        text, _LANGUAGES
    )


def names_a_side_abroad(document: Document) -> bool:
    """Return whether a document has views, and only words of another language than English forbid a flip."""
    if sum(isinstance(one, ImageSegment) for one in document.segments) != 1:
        return False
    texts = (one.text for one in document.segments if isinstance(one, TextSegment))
    return not regex.search(_SIDES["en"], " ".join(texts), regex.IGNORECASE) and names_a_side(document)
