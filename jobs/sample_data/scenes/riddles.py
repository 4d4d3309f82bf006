"""Generate chain-of-thought riddles about scenes.

A riddle is an instruction that names neither shapes nor colours, with the reasoning that solves it.
"""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.jobs.sample_data.scenes.captions import RELATION_WORDS, listed, phrase
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.world import random_for

MARKS = {
    "circle": ("without corners", "as round as a wheel"),
    "square": ("with four equal sides", "with four right angles"),
    "triangle": ("with three sides", "with three corners"),
    "star": ("with five points", "with ten edges"),
    "cross": ("with four arms", "with twelve edges"),
}
"""Indirect descriptions of each kind of shape, by its geometry."""

THINGS = {
    "red": ("blood is", "strawberries are"),
    "orange": ("carrots are", "pumpkins are"),
    "yellow": ("lemons are", "bananas are"),
    "green": ("grass is", "peas are"),
    "cyan": ("turquoise is", "shallow tropical water is"),
    "blue": ("the deep sea is", "sapphires are"),
    "purple": ("lavender is", "aubergines are"),
    "pink": ("bubblegum is", "flamingos are"),
}
"""The sentence openings with which riddles hint at each colour, such as `grass is` for green."""

_INSTRUCTIONS = ("Draw {}.", "Show me {}.", "I would like a picture of {}.", "Paint {}.")


def riddle(truth: Truth, seed: int, index: int) -> tuple[str, str]:
    """Return an instruction that describes a scene indirectly, and the reasoning that works out the scene.

    An example is "Draw a shape with three sides in the colour of grass." Its reasoning is "Grass is green, a
    shape with three sides is a triangle: a green triangle on a white background."

    Args:
        truth: the scene's ground truth, with the kind and colour of every shape.
        seed: the seed for the wording, together with `index`.
        index: a number that identifies the record, such as its sample id.
    """
    rng = random_for("riddle", seed, index)
    hints, facts, shapes = [], [], []
    for clause in truth.include:
        assert clause.kind, "a scene leaves nothing open"
        assert clause.color, "a scene leaves nothing open"
        mark = rng.choice(MARKS[clause.kind])
        thing, _, verb = rng.choice(THINGS[clause.color]).rpartition(" ")
        hints.append(f"{phrase('shape', clause.count)} {mark} in the colour of {thing}")
        facts += [f"{thing} {verb} {clause.color}", f"a shape {mark} is {phrase(clause.kind)}"]
        shapes.append(phrase(clause.kind, clause.count, clause.color))
    reasoning = f"{', '.join(dict.fromkeys(facts))}: {_join_phrases(shapes, truth)}"
    if truth.background:
        reasoning += f" on a {truth.background} background"
    return rng.choice(_INSTRUCTIONS).format(
        _join_phrases(hints, truth)
    ), f"{reasoning[0].upper()}{reasoning[1:]}."


def list_true_facts() -> set[str]:
    """Return every true step of a riddle's reasoning, such as `grass is green`, in lower case."""
    colors = {f"{thing} {color}" for color, things in THINGS.items() for thing in things}
    return colors | {f"a shape {mark} is {phrase(kind)}" for kind, marks in MARKS.items() for mark in marks}


def _join_phrases(phrases: Sequence[str], truth: Truth) -> str:
    """Join the phrases for a scene's shapes into one description.

    `phrases` has one entry for each clause of `truth.include`. If the ground truth has a spatial relation
    between two shapes, the description states it.
    """
    position = truth.include[-1].position
    if position is None:
        return listed(list(phrases))
    first, second = phrases
    return f"{first}, and {RELATION_WORDS[position[0]][-1]} it {second}"
