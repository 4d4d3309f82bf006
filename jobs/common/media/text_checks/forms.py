"""Recognise texts that are as a whole an error message or a placeholder, or in a wrong encoding."""

from __future__ import annotations

import re

from nextscale.jobs.common.media.text_checks.results import CheckedText, Purpose, reject_or_doubt
from nextscale.jobs.common.media.text_checks.sentences import SENTENCE_END
from nextscale.jobs.common.media.text_checks.signs import Sign, find_phrases, find_signs, split_words

_ERROR_FORM = re.compile(
    r"[a-z](?:Error|Exception)\b|^\W{0,3}(?i:(?:\w+ )?(?:error|exception|fatal|fehler|erreur)"
    r"(?: code| \d{1,4})?(?: ?[:\]]| -))|^(?:HTTP\S{0,4} )?[45][0-2]\d:? [A-Z(]|Traceback \(most"
    r"|\w\(\w+=|^\w+: \(\d+\)"
    r"|^\[?\{\s?[\"']\w+[\"']:|^<(?i:!doctype|html|\?xml)|\[Errno|\b[A-Z]{4,}_[A-Z]{4,}\b|\bE(?:CONN|TIMED)[A-Z]+"
)
_NO_VALUE = re.compile(r"null|undefined|n/a|\[object object\]|\{\{? ?\w+ ?\}?\}|\[\]|\{\}|<null>|<none>")
_FILLER = re.compile(
    r"\W*(?:none|nan|todo|tbd|untitled|placeholder|string|lorem ipsum.*|[\w ]{0,12}digital camera"
    r"|(?:no|insert|add|enter|your) (?:\w+ )?(?:caption|description|alt text|text)(?: \w+){0,2}"
    r"|(?:image |alt )?(?:caption|description|text)(?: goes)?(?: here)?|image|photo"
    r"|\S+\.(?:jpe?g|png|webp|heic|gif)|(?:img|dsc[fn]?|pxl)[_ -]?\d[\d_]*|https?://\S+)?\W*"
)
_GARBLED = re.compile("\ufffd|\u00e2\u20ac|\u00c3[\u00a0-\u00bf]|(?:[\u00d0\u00d1][\u0080-\u00bf]){2}")
_MAX_PLACEHOLDER = 100
_MAX_ERROR_START = 400


def _measure_technical_share(words: list[str]) -> float:
    """Return the share of the words that speak of a failure or a computer system, or 0 without both."""
    found = [pair for pair in find_phrases(words) if pair[1] in (Sign.FAILURE, Sign.SYSTEM)]
    has_both = len({sign for _, sign in found}) == 2
    return sum(len(phrase.split()) for phrase, _ in found) / len(words) if has_both else 0.0


def check_form(text: str, by_model: bool, purpose: Purpose) -> CheckedText | None:
    """Judge a text that is as a whole an error message or a placeholder, or that is garbled."""
    start = text[:_MAX_ERROR_START].strip()
    words = split_words(start)
    signs = find_signs(words)
    has_form = bool(_ERROR_FORM.search(start)) if Sign.FAILURE in signs or not start[1:].islower() else False
    is_failure = {Sign.FAILURE, Sign.SYSTEM} <= signs and not signs & {Sign.WRITER, Sign.APOLOGY}
    is_described = Sign.DISPLAY in signs or words[:1] == ["a"]
    if has_form and (Sign.FAILURE in signs or not start[0].isalnum() or "Error" in start[:60]):
        # A reply may explain an error message. A reply or an instruction may be JSON.
        is_suspect = purpose == "description" or (purpose != "reply" and (by_model or Sign.FAILURE in signs))
        if (is_suspect or is_failure) and words[:1] != ["a"]:
            is_sure = purpose != "reply" or start.lower().startswith("error")
            return reject_or_doubt(
                text, "error_message", is_sure and (by_model or is_failure or not is_described)
            )
    elif is_failure and not is_described and purpose == "description":
        share = max(map(_measure_technical_share, (words, split_words(SENTENCE_END.split(start)[0]))))
        if share >= 0.2:
            return reject_or_doubt(text, "error_message", share >= (0.25 if by_model else 0.45))
    if len(text) <= _MAX_PLACEHOLDER and purpose != "reply":
        if _NO_VALUE.fullmatch(lower := start.lower()):
            return CheckedText(None, "placeholder")
        # Emoji are a text, although they are no word.
        if (words or lower.isascii()) and _FILLER.fullmatch(lower):
            return reject_or_doubt(text, "placeholder", by_model)
    if not text.isascii() and _GARBLED.search(text):
        return reject_or_doubt(text, "garbled", by_model)
    return None
