"""Cut the repetitions into which a model's decoding can fall, in any script."""

from __future__ import annotations

import re
from itertools import pairwise

from nextscale.jobs.common.media.text_checks.results import CheckedText, Purpose, is_verbatim, reject_or_doubt
from nextscale.jobs.common.media.text_checks.sentences import SENTENCE_END
from nextscale.jobs.common.media.text_checks.signs import split_words

_PROBE = 8
"""The number of characters that are searched for again, and the distance between two such probes."""

_MAX_PERIOD = 1000
_MIN_LOOP = 24
"""The number of characters that the copies after the first must have in all to be a loop."""

_LAYOUT = re.compile(r"[<>|{}\[\]=;&\\\t]")
"""The pattern of the characters that show a repeated piece to be code or a row of a table."""


def _find_loop(text: str, start: int) -> tuple[int, int, int] | None:
    """Return the start, the period and the end of the first run of equal pieces at or after `start`."""
    compared = start
    for at in range(start, len(text) - _MIN_LOOP + 1, _PROBE):
        if at < compared or (period := text.find(text[at : at + _PROBE], at + 1, at + _MAX_PERIOD) - at) <= 0:
            continue
        first, end = at, at + period
        while first > start and at - first < _PROBE and text[first - 1] == text[first - 1 + period]:
            first -= 1
        while end < len(text) and text[end] == text[end - period]:
            end += 1
        # A whole sentence may not come twice, and a phrase not three times. The last may lack a separator.
        copies = 2 if SENTENCE_END.search(text, first, first + period + 1) else 3
        if end - first >= max(period + _MIN_LOOP, copies * period - 2):
            return first, period, end
        compared = end - period
    return None


def _find_cut(text: str, first: int, period: int, end: int) -> int:
    """Return the position at which the text that follows a loop can replace the loop's further copies."""
    cut = first + period + (end - first) % period
    if end < len(text):
        return cut
    # A loop that reaches the end has usually been cut off in the middle of a copy.
    stops = [text.find(mark, first + period // 2, first + 2 * period) for mark in ".\u3002"]
    return min((stop + 1 for stop in stops if stop >= 0), default=first + period)


def cut_loops(text: str, by_model: bool, purpose: Purpose) -> CheckedText | None:
    """Reduce each run of equal pieces to one piece, and judge a text that repeats itself with variations.

    A user's instruction or reply is never cut. It is rejected if it ends in a loop of prose.
    """
    pieces, position = [], 0
    while loop := _find_loop(text, position):
        first, period, end = loop
        piece = text[first : first + period]
        # Tables and code repeat their layout, and a person may repeat a phrase once or twice for emphasis.
        is_meant = (not by_model and period < _MIN_LOOP and end - first < min(4 * period, 100)) or (
            purpose == "reply" and (end - first < 200 or not split_words(piece))
        )
        if is_verbatim(by_model, purpose):
            if not is_meant and any(map(str.isalpha, piece)) and not _LAYOUT.search(piece):
                return reject_or_doubt(text, "repetition", end >= len(text) - 1 and end - first >= 4 * period)
            is_meant = True
        stop = end if is_meant or piece.isspace() else _find_cut(text, first, period, end)
        pieces.append(text[position:stop])
        position = end
    cleaned = "".join(pieces) + text[position:]
    if cleaned != text:
        cleaned = cleaned.strip().rstrip(",\uff0c")
        is_left = len(set(split_words(cleaned))) > 1 or (not cleaned.isascii() and len(cleaned) > _PROBE)
        return CheckedText(cleaned if is_left else None, "repetition")
    if text.count(" ") >= 20 and purpose != "reply":
        words = split_words(re.sub(r"\d+", "0", text))
        pairs = list(pairwise(words[-200:]))
        if len(set(pairs)) < 0.45 * len(pairs):
            return reject_or_doubt(text, "repetition", by_model)
    return None
