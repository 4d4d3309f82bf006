"""Write captions for scenes. They vary in wording and in detail, but are always true."""

from __future__ import annotations

import random
from collections.abc import Callable

from nextscale.jobs.sample_data.scenes.truth import Relation, groups_of, relation_between
from nextscale.jobs.sample_data.scenes.world import Scene, place_name, random_for

Captions = Callable[[Scene, int, int], str]
"""A function that returns the caption of a scene, given a seed and an index."""

RELATION_WORDS: dict[Relation, tuple[str, ...]] = {
    "left of": ("left of", "to the left of"),
    "right of": ("right of", "to the right of"),
    "above": ("above",),
    "below": ("below",),
}
"""The phrases with which captions express each spatial relation.

Each relation's last phrase is grammatical in any sentence, so riddles use that one.
"""

FRAMES = ("a photo of {}", "a photo of {}", "{}", "a picture of {}", "an image of {}", "a drawing of {}")
"""The templates that wrap a caption. The first is listed twice, to double its frequency."""
_NUMBERS = {2: "two", 3: "three", 4: "four"}
_COLOR_SHARE = 0.75
_SIZE_SHARE = 0.4
_BACKGROUND_SHARE = 0.4
_MIDDLE_TOLD_SHARE = 0.2
"""The probability that a caption says that a shape is in the centre. Other positions are always stated."""
_RELATION_TOLD_SHARE = 0.4
"""The probability that a caption states the relation of two side-by-side shapes.

Any other arrangement of two different shapes is always stated.
"""
_GROUPS_TOLD_SHARE = 0.7
"""The probability that a caption states that the first of two groups is left of the second.

Any other relation between two groups is always stated.
"""


def caption(scene: Scene, seed: int, index: int) -> str:
    """Return a true caption of the scene, with a wording that depends only on the seed and the index."""
    rng = random_for("caption", seed, index)
    frame = rng.choice(FRAMES)
    text = frame.format(_describe(rng, scene))
    if rng.random() < _BACKGROUND_SHARE:
        text += f" on a {scene.background} background"
    return text


def phrase(kind: str, count: int = 1, color: str = "", size: str = "") -> str:
    """Return a noun phrase for shapes, such as `an orange star` or `two small red crosses`."""
    plural = kind + ("es" if kind.endswith("s") else "s")
    words = [word for word in (size, color, kind if count == 1 else plural) if word]
    article = "an" if words[0][0] in "aeiou" else "a"
    number = article if count == 1 else _NUMBERS.get(count, str(count))
    return " ".join([number, *words])


def listed(phrases: list[str]) -> str:
    """Join phrases as in `a red star, two crosses and a circle`."""
    return " and ".join(filter(None, (", ".join(phrases[:-1]), phrases[-1])))


def _describe(rng: random.Random, scene: Scene) -> str:
    groups = groups_of(scene)
    # Colours are omitted only if the kinds alone distinguish the groups.
    kinds_differ = len({shape.kind for shape, _ in groups}) == len(groups)
    with_color = rng.random() < _COLOR_SHARE or not kinds_differ
    with_size = rng.random() < _SIZE_SHARE
    phrases = [
        phrase(shape.kind, count, shape.color if with_color else "", shape.size if with_size else "")
        for shape, count in groups
    ]
    if scene.grouped:
        (first, one), (second, other) = rng.sample(list(enumerate(shape for shape, _ in groups)), 2)
        relation = relation_between(one, other)
        if (first, relation) != (0, "left of") or rng.random() < _GROUPS_TOLD_SHARE:
            return f"{phrases[first]} {rng.choice(RELATION_WORDS[relation])} {phrases[second]}"
    elif len(scene.shapes) == 1:
        (shape,) = scene.shapes
        place = place_name(shape.x, shape.y)
        if place != "center" or rng.random() < _MIDDLE_TOLD_SHARE:
            return f"{phrases[0]} at the {place}"
    elif len(scene.shapes) == len(phrases) == 2 and (
        [place_name(shape.x, shape.y) for shape in scene.shapes] != ["left", "right"]
        or rng.random() < _RELATION_TOLD_SHARE
    ):
        first, second = rng.sample((0, 1), 2)
        relation = relation_between(scene.shapes[first], scene.shapes[second])
        return f"{phrases[first]} {rng.choice(RELATION_WORDS[relation])} {phrases[second]}"
    return listed(phrases)
