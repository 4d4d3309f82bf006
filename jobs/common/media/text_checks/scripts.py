"""Recognise a text that goes on in another script, as multilingual models sometimes do."""

from __future__ import annotations

import re

import regex

from nextscale.jobs.common.media.text_checks.results import CheckedText, Purpose
from nextscale.jobs.common.media.text_checks.sentences import SENTENCE_END, mask_quotations

_SCRIPTS = ("Latin", "Cyrillic", "Greek", "Arabic", "Hebrew", "Thai", "Devanagari")
_SCRIPT_RUN = regex.compile(
    r"(?P<East>[\p{Han}\p{Hiragana}\p{Katakana}\p{Hangul}]+)|"
    + "|".join(rf"(?P<{name}>[\p{{{name}}}\p{{M}}]+)" for name in _SCRIPTS)
)
_BEYOND_LATIN = re.compile("[\u0370-\u1dff\u2e80-\ud7ff]")
_BRACKETED = re.compile(r"[(\uff08][^()\uff08\uff09]{1,100}[)\uff09]")
_MIN_WORDS = 4
"""The number of words that establish a text's script, and that a passage in another script has."""


def cut_other_script(text: str, by_model: bool, purpose: Purpose) -> CheckedText | None:
    """Cut a model's text back to its last whole sentence before it goes on in another script."""
    if purpose == "reply" or not _BEYOND_LATIN.search(text):
        return None
    masked = _BRACKETED.sub(lambda one: "_" * len(one[0]), mask_quotations(text))
    passages: list[tuple[str | None, int, float]] = []  # The script, the start and the number of words.
    for run in _SCRIPT_RUN.finditer(masked):
        words = len(run[0]) / {"East": 1.5, "Thai": 4}.get(run.lastgroup, len(run[0]))
        if passages and passages[-1][0] == run.lastgroup:
            passages[-1] = (*passages[-1][:2], passages[-1][2] + words)
        else:
            passages.append((run.lastgroup, run.start(), words))
    long = [one for one in passages if one[2] >= _MIN_WORDS]
    change = next((start for script, start, _ in long if script != long[0][0]), None)
    if change is None:
        # Latin names are common in every script, but a model should not drop other words into Latin text.
        is_mixed = by_model and len(passages) > 1 and passages[0][0] == "Latin" and passages[0] in long
        return CheckedText(text, None, "script_change") if is_mixed else None
    if not by_model:
        return CheckedText(text, None, "script_change")
    ends = [one.end() for one in SENTENCE_END.finditer(masked, 0, change)]
    return CheckedText(text[: ends[-1]].strip() if ends else None, "script_change")
