"""Generate evaluation prompts about scenes, each with claims that its images must satisfy (after GenEval)."""

from __future__ import annotations

import itertools
import random
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from typing import Literal

from nextscale.jobs.sample_data.scenes.captions import FRAMES, phrase
from nextscale.jobs.sample_data.scenes.truth import RELATIONS, Clause, Relation, Truth, holds
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    CENTRES,
    COLORS,
    KINDS,
    MAX_SHAPES,
    SIZES,
    is_held_out,
    place_name,
    random_for,
)


@dataclass(frozen=True)
class Prompt:
    """An evaluation prompt's text, with the ground truth against which its generated images are checked."""

    text: str
    truth: Truth


_TRIES = 100

HELD_OUT = "held_out"
TAGS = ("single_object", "colors", "two_object", "counting", "position", "color_attr", "place", HELD_OUT)
"""The categories of evaluation prompts."""

Look = tuple[str, str]
"""A shape's (colour, kind), in which an empty colour matches any colour."""

_COLORED: list[Look] = [
    ("red", "circle"),
    ("orange", "square"),
    ("yellow", "star"),
    ("green", "triangle"),
    ("cyan", "cross"),
    ("blue", "square"),
    ("purple", "circle"),
    ("pink", "star"),
]
_PAIRS = [("circle", "square"), ("triangle", "star"), ("cross", "circle"), ("square", "star")]
_COUNTS = [(2, "circle"), (3, "square"), (2, "star"), (4, "triangle")]
_POSITIONS: list[tuple[Look, Relation, Look]] = [
    (("red", "circle"), "left of", ("blue", "square")),
    (("green", "star"), "right of", ("orange", "circle")),
    (("yellow", "square"), "above", ("purple", "triangle")),
    (("pink", "cross"), "below", ("cyan", "star")),
]
_COLOR_PAIRS: list[tuple[Look, Look]] = [
    (("red", "circle"), ("blue", "square")),
    (("green", "star"), ("purple", "cross")),
    (("yellow", "triangle"), ("pink", "circle")),
    (("cyan", "square"), ("orange", "star")),
]


def fixed_prompts() -> list[Prompt]:
    """Return the fixed list of evaluation prompts about scenes, always in the same order.

    The categories are single_object, colors, two_object, counting, position and color_attr. Every prompt
    names all shapes in its image, so an extra shape makes the image wrong.
    """
    return [
        *(_prompt("single_object", [("", kind)]) for kind in KINDS),
        *(_prompt("colors", [look]) for look in _COLORED),
        *(_prompt("two_object", [("", first), ("", second)]) for first, second in _PAIRS),
        *(_prompt("counting", [("", kind)], count=count) for count, kind in _COUNTS),
        *(_prompt("position", [first, second], relation) for first, relation, second in _POSITIONS),
        *(_prompt("color_attr", list(pair)) for pair in _COLOR_PAIRS),
    ]


def evaluated_prompts(seed: int, which: Literal["scenes"] | int) -> list[Prompt]:
    """Return the fixed evaluation prompts if `which` is "scenes", or else that many random prompts."""
    return fixed_prompts() if which == "scenes" else random_prompts(seed, which)


def random_prompts(
    seed: int, count: int, tags: Sequence[str] = TAGS, without: Collection[str] = ()
) -> list[Prompt]:
    """Generate `count` distinct prompts about random shapes, worded like captions and cycling through `tags`.

    The tags `place` and `held_out` state where a single shape is. `place` uses combinations of kind, colour
    and position that sources with `hold_out` show, and `held_out` uses those that they never show.

    Args:
        without: prompt texts to exclude.
    """
    found: dict[str, Prompt] = {}
    rng = random_for("prompt", seed, 0)
    in_turn = itertools.cycle(tags)
    while len(found) < count:
        tag = next(in_turn)
        for _ in range(_TRIES):  # A tag may have no unused prompts left.
            prompt = _random_prompt(tag, rng)
            if prompt.text not in found and prompt.text not in without:
                found[prompt.text] = prompt
                break
    return list(found.values())


def _random_prompt(tag: str, rng: random.Random) -> Prompt:
    kinds, colors = rng.sample(KINDS, 2), rng.sample(list(COLORS), 2)
    looks = list(zip(colors, kinds, strict=True))
    if tag == "single_object":
        # In captions, a smaller shape always has a stated position or other shapes beside it.
        prompt = _prompt(tag, [("", kinds[0])], size=rng.choice(["", "large"]))
    elif tag == "colors":
        prompt = _prompt(tag, looks[:1])
    elif tag == "two_object":
        prompt = _prompt(tag, [("", kind) for kind in kinds])
    elif tag == "counting":
        prompt = _prompt(tag, [("", kinds[0])], count=rng.randint(2, MAX_SHAPES))
    elif tag in ("position", "color_attr"):
        prompt = _prompt(tag, looks, rng.choice(list(RELATIONS)) if tag == "position" else None)
    else:
        combinations = itertools.product(KINDS, COLORS, CENTRES, CENTRES)
        kind, color, x, y = rng.choice([c for c in combinations if is_held_out(*c) == (tag == HELD_OUT)])
        prompt = _prompt(tag, [(color, kind)], place=place_name(x, y))
    text = rng.choice(FRAMES).format(prompt.text.removeprefix("a photo of "))
    background = rng.choice(["", *BACKGROUNDS])
    if not background:
        return Prompt(text, prompt.truth)
    truth = prompt.truth.model_copy(update={"background": background})
    return Prompt(f"{text} on a {background} background", truth)


def chance(truth: Truth) -> float:
    """Return the probability that a random scene satisfies a prompt, including its size and background."""
    sizes = len(SIZES) if any(clause.size for clause in truth.include) else 1
    backgrounds = len(BACKGROUNDS) if truth.background else 1
    return chance_level(truth.tag) / sizes / backgrounds


def chance_level(tag: str) -> float:
    """Return the probability that a random scene satisfies a prompt of this category, as a chance baseline.

    The scene is assumed to have the right number of shapes, unless the prompt tests counting. Kinds, colours
    and cells are sampled uniformly. A model scores above this level only if it follows the prompt.

    Raises:
        ValueError: no prompt has this tag.
    """
    kind = 1 / len(KINDS)
    look = kind / len(COLORS)
    # Count the pairs of cells in which the first is clearly left of the second. The other directions are
    # equally frequent.
    pairs = itertools.permutations(itertools.product(CENTRES, CENTRES), 2)
    is_left = [holds("left of", a[0] - b[0], a[1] - b[1]) for a, b in pairs]
    levels = {
        "single_object": kind,
        "colors": look,
        "two_object": 2 * kind**2,
        "counting": kind / MAX_SHAPES,
        "position": 2 * look**2 * (sum(is_left) / len(is_left)),
        "color_attr": 2 * look**2,
        "place": look / len(CENTRES) ** 2,
        "held_out": look / len(CENTRES) ** 2,
    }
    if tag not in levels:
        raise ValueError(f"no prompt has the tag {tag!r}; tags are {', '.join(levels)}")
    return levels[tag]


def _prompt(
    tag: str,
    looks: list[Look],
    relation: Relation | None = None,
    count: int = 1,
    size: str = "",
    place: str = "",
) -> Prompt:
    """Build a prompt and its ground truth for `count` shapes of each (colour, kind), and no other shapes."""
    phrases = [phrase(kind, count, color, size) for color, kind in looks]
    clauses = [
        Clause(kind=kind, count=count, color=color or None, size=size or None, place=place or None)
        for color, kind in looks
    ]
    if relation is not None:
        clauses[0] = clauses[0].model_copy(update={"position": (relation, 1)})
    text = f" {relation or 'and'} ".join(phrases) + (f" at the {place}" if place else "")
    one_more = Clause(count=count * len(looks) + 1)
    return Prompt(f"a photo of {text}", Truth(tag=tag, include=tuple(clauses), exclude=(one_more,)))
