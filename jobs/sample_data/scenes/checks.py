"""Decide whether a model's result for a task about scenes is right, from its pixels and its text.

A *result* is the sequence of texts and images that the model has generated. A result without the image or
text that its task needs is wrong. Edits are checked in `edit_checks.py`, and plain texts in `text_checks.py`.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence

from PIL import Image

from nextscale.jobs.sample_data.scenes.claims import has_unread_claims, parse_claims
from nextscale.jobs.sample_data.scenes.find import Region, find_shapes
from nextscale.jobs.sample_data.scenes.riddles import list_true_facts
from nextscale.jobs.sample_data.scenes.truth import Relation, Truth, offsets
from nextscale.jobs.sample_data.scenes.verify import has_distinct_matches, judge
from nextscale.jobs.sample_data.scenes.world import COLORS, KINDS

Parts = Sequence[str | Image.Image]
"""Texts and images in the order in which they are read or generated."""

_DIRECTIONS: dict[str, Relation] = {"left": "left of", "right": "right of", "up": "above", "down": "below"}
MOVEMENT = re.compile(
    rf"The (?:(?P<color>{'|'.join(COLORS)}) (?P<kind>{'|'.join(KINDS)})|shape) "
    rf"moves (?:to the )?(?P<direction>{'|'.join(_DIRECTIONS)})\."
)
"""The sentence with which a video or a story says how one shape moves."""

_MIN_MOVEMENT = 2 / 64
"""The distance, as a fraction of the image's side, from which a shape counts as moved."""
MAX_DRIFT = 4 / 64
"""The distance by which a shape that should rest may shift."""

_COUNT = re.compile(r"(.*?(?:you find|The answer is|That makes)) (one|two|three|four)\b")


def list_images(parts: Parts) -> list[Image.Image]:
    """Return the images among some parts."""
    return [part for part in parts if not isinstance(part, str)]


def join_texts(parts: Parts) -> str:
    """Join the texts among some parts with spaces."""
    return " ".join(part.strip() for part in parts if isinstance(part, str))


def check_image(truth: Truth, result: Parts) -> bool:
    """Return whether a result's last image confirms every claim of a ground truth."""
    images = list_images(result)
    if not images:
        return False
    found = find_shapes(images[-1])
    return all(claim.passed for claim in judge(found, truth)) and has_distinct_matches(found, truth)


def check_description(image: Image.Image, result: Parts) -> bool:
    """Return whether a result's text names all shapes of an image, and makes no false claim about it."""
    text = join_texts(result)
    claims = parse_claims(text)
    return claims is not None and not has_unread_claims(text) and check_image(claims, [image])


def check_riddle(solution: Truth, result: Parts) -> bool:
    """Return whether a result's image shows a riddle's solution, and every claim of its reasoning is true.

    Each step before the colon must be a true fact. The conclusion after the colon must describe the image.
    """
    steps, _, conclusion = join_texts(result).partition(":")
    return (
        check_image(solution, result)
        and set(steps.lower().split(", ")) <= list_true_facts()
        and check_description(list_images(result)[-1], [conclusion])
    )


def parse_solution(reasoning: str) -> Truth | None:
    """Return the claims that a riddle's reasoning concludes with, or None if it has no such conclusion.

    The background is left out, because the riddle does not hint at it.
    """
    claims = parse_claims(reasoning.partition(":")[2])
    return claims and claims.model_copy(update={"background": None})


def check_next_frame(frame: Image.Image, text: str, result: Parts) -> bool:
    """Return whether a result's last image shows a frame's shapes after the movement that a text states.

    The named shape must move mainly in the stated direction, by any distance. The other shapes must rest.
    The background and each shape's kind, colour and size must stay the same.
    """
    movement, images = MOVEMENT.fullmatch(text), list_images(result)
    if not (movement and images):
        return False
    first, last = find_shapes(frame), find_shapes(images[-1])
    before, after = (
        sorted(found.regions, key=lambda region: (region.kind or "", region.color)) for found in (first, last)
    )
    looks, named = _list_looks(before), (movement["kind"], movement["color"])
    if movement["kind"] is None and len(looks) == 1:  # "The shape" is the frame's only shape.
        named = looks[0]
    if first.background != last.background or looks != _list_looks(after) or named not in looks:
        return False
    for look, old, new in zip(looks, before, after, strict=True):
        along, across = offsets(_DIRECTIONS[movement["direction"]], new.x - old.x, new.y - old.y)
        has_moved, has_rested = (
            along > max(abs(across), _MIN_MOVEMENT),
            math.hypot(along, across) < MAX_DRIFT,
        )
        if old.size != new.size or not (has_moved if look == named else has_rested):
            return False
    return True


def check_story(kind: str, color: str, background: str, result: Parts) -> bool:
    """Return whether a result is two images of only this shape on this background, and a true text.

    The text before the second image must say how the shape moves, and nothing else.
    """
    images = list_images(result)
    if len(images) != 2:
        return False
    first = find_shapes(images[0])
    if first.background != background or _list_looks(first.regions) != [(kind, color)]:
        return False
    end = max(number for number, part in enumerate(result) if not isinstance(part, str))
    return check_next_frame(images[0], join_texts(result[:end]).strip(), images)


def split_at_count(text: str) -> tuple[str, str] | None:
    """Split a text about scenes into the words before its first count of shapes, and that number.

    The result is None if the text's first paragraph has no count.
    """
    found = _COUNT.match(text)
    return (found[1], found[2]) if found else None


def _list_looks(regions: Sequence[Region]) -> list[tuple[str | None, str]]:
    return [(region.kind, region.color) for region in regions]
