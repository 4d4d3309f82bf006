"""Check every claim of a generated text about scenes against the shapes that the text itself has listed."""

from __future__ import annotations

import re

from nextscale.jobs.sample_data.scenes.checks import Parts, join_texts
from nextscale.jobs.sample_data.scenes.claims import has_unread_claims, parse_claims
from nextscale.jobs.sample_data.scenes.texts import OPENINGS
from nextscale.jobs.sample_data.scenes.truth import RELATIONS, Clause, Relation
from nextscale.jobs.sample_data.scenes.world import COLORS, KINDS

_NUMBERS = {"no": 0, "one": 1, "two": 2, "three": 3, "four": 4}
_SENTENCE = re.compile(r"[^.?]+[.?]")
_COUNT = re.compile(rf"(?:you find|The answer is|That makes) (\w+)|\b({'|'.join(_NUMBERS)}) shapes?\b")
_ABSENT = re.compile(r"\bnothing (\w+)")
_LOOK = rf"({'|'.join(COLORS)}) ({'|'.join(KINDS)})"
_POSITION = re.compile(rf"The {_LOOK} is (?:to the )?({'|'.join(RELATIONS)}) the {_LOOK}\.")
_OPPOSITES: dict[str, Relation] = {
    "left of": "right of",
    "right of": "left of",
    "above": "below",
    "below": "above",
}


def check_continuation(start: str, number: str, result: Parts) -> bool:
    """Return whether a result continues a text with the right number of shapes, and makes no false claim.

    `start` ends just before the number. A sentence `It shows ...` begins a new scene, against which the later
    sentences are checked. In a sentence that is cut off, only a count or an absent colour is checked.
    """
    continuation = join_texts(result)
    if re.findall(r"\w+", continuation)[:1] != [number]:
        return False
    text = f"{start} {continuation}"
    shapes: tuple[Clause, ...] = ()
    positions: set[tuple[str, ...]] = set()
    for sentence in map(str.strip, _SENTENCE.findall(text)):
        if sentence.startswith("It shows"):
            claims = parse_claims(sentence)
            if claims is None or has_unread_claims(sentence):
                return False
            shapes, positions = claims.include, set()
        elif position := _POSITION.fullmatch(sentence):
            if not _is_possible(position.groups(), shapes, positions):
                return False
            positions.add(position.groups())
        elif not _holds(sentence, shapes) or _names_shapes(_ABSENT.sub("", sentence)):
            return False
    # The text's last word may be incomplete.
    return _holds(_SENTENCE.sub("", text).rpartition(" ")[0], shapes)


def _holds(sentence: str, shapes: tuple[Clause, ...]) -> bool:
    """Return whether the counts and the absent colours that a sentence states are true of these shapes."""
    total, colors = sum(one.count for one in shapes), {one.color for one in shapes}
    counts = (_NUMBERS.get(first or second) for first, second in _COUNT.findall(sentence))
    absent = _ABSENT.findall(sentence)
    return all(count == total for count in counts) and all(one in COLORS.keys() - colors for one in absent)


def _names_shapes(sentence: str) -> bool:
    return sentence not in OPENINGS and (parse_claims(sentence) is not None or has_unread_claims(sentence))


def _is_possible(
    position: tuple[str, ...], shapes: tuple[Clause, ...], earlier: set[tuple[str, ...]]
) -> bool:
    """Return whether a relation is between two listed shapes, and contradicts no earlier relation."""
    first, relation, second = position[:2], position[2], position[3:]
    looks = {(one.color, one.kind) for one in shapes}
    contradictions = {(*first, _OPPOSITES[relation], *second), (*second, relation, *first)}
    return first != second and first in looks and second in looks and earlier.isdisjoint(contradictions)
