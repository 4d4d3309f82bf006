"""Read the claims of a caption or a description of a scene back into a ground truth.

This is the inverse of `captions.py`. It lets a check compare any such text with an image: a prompt with the
generated image, or a generated description with the image that it describes.
"""

from __future__ import annotations

import re
from typing import cast

from nextscale.jobs.sample_data.scenes.truth import RELATIONS, Clause, Relation, Truth
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, KINDS, SIZES

_COUNTS = {"a": 1, "an": 1, "two": 2, "three": 3, "four": 4}
_SHAPES = re.compile(
    rf"\b(?P<count>{'|'.join(_COUNTS)}) (?:(?P<size>{'|'.join(SIZES)}) )?(?:(?P<color>{'|'.join(COLORS)}) )?"
    rf"(?P<kind>{'|'.join(KINDS)})(?:e?s)?\b"
    r"(?: at the (?P<place>(?:top|bottom) (?:left|right)|top|bottom|left|right|center)\b)?"
)
_RELATION = re.compile(rf"\b({'|'.join(RELATIONS)})( it)?\b")
_BACKGROUND = re.compile(rf"\b({'|'.join(BACKGROUNDS)}) background")
_CLAIMING_WORD = re.compile(
    rf"\b({'|'.join([*COLORS, *KINDS, *SIZES, *BACKGROUNDS, *RELATIONS])}|top|bottom|center)(e?s)?\b"
)


def parse_claims(text: str) -> Truth | None:
    """Return the claims of a text such as `two red stars left of a circle on a gray background`.

    A text claims that the image has no shapes but the ones that it names. The result is None if the text
    names no shape.
    """
    text = text.lower()
    found = list(_SHAPES.finditer(text))
    if not found:
        return None
    clauses = [Clause.model_validate(one.groupdict() | {"count": _COUNTS[one["count"]]}) for one in found]
    if len(found) == 2 and (relation := _RELATION.search(text, found[0].end(), found[1].start())):
        # In "a star, and below it a circle", the relation describes the second shape.
        placed = 1 if relation[2] else 0
        position = (cast(Relation, relation[1]), 1 - placed)
        clauses[placed] = clauses[placed].model_copy(update={"position": position})
    one_more = Clause(count=sum(clause.count for clause in clauses) + 1)
    background = _BACKGROUND.search(text)
    return Truth(
        tag="text",
        include=tuple(clauses),
        exclude=(one_more,),
        background=background[1] if background else None,
    )


def has_unread_claims(text: str) -> bool:
    """Return whether a text names a shape, colour, size or position that `parse_claims` does not read.

    Examples are `five stars`, and a second background. A check cannot confirm such a text.
    """
    claims, text = parse_claims(text), text.lower()
    rest = _BACKGROUND.sub("", _SHAPES.sub("", text), count=1) if claims else text
    if claims and any(clause.position for clause in claims.include):
        rest = _RELATION.sub("", rest, count=1)
    return _CLAIMING_WORD.search(rest) is not None
