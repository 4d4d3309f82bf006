"""Define scenes of coloured shapes, and sample one deterministically for each seed and index.

A scene has one to four coloured shapes, which never touch, in a loose 3x3 grid on a plain background. Most
scenes are *arranged*: they have the layout that a caption without positions suggests. A single shape is then
large and centred, and two shapes are side by side or stacked. Equal arguments give the same scene on every
machine, because nothing here depends on numpy or on global state.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field, replace

RGB = tuple[int, int, int]

KINDS = ("circle", "square", "triangle", "star", "cross")

COLORS: dict[str, RGB] = {
    "red": (220, 30, 40),
    "orange": (250, 140, 10),
    "yellow": (250, 225, 50),
    "green": (20, 160, 50),
    "cyan": (50, 205, 225),
    "blue": (35, 70, 220),
    "purple": (150, 30, 200),
    "pink": (250, 125, 190),
}

BACKGROUNDS: dict[str, RGB] = {"white": (245, 245, 245), "gray": (130, 130, 130), "black": (20, 20, 20)}

SIZES: dict[str, float] = {"small": 0.25, "medium": 0.34, "large": 0.44}
"""The side of a shape's bounding box for each size name, as a fraction of the image's side."""

MAX_SHAPES = 4

CENTRES = (0.25, 0.5, 0.75)
"""The coordinates of the grid's rows and columns, before jitter. They leave room for shapes of every size."""

_MIDDLE = (4,)
_SIDE_BY_SIDE, _STACKED = (3, 5), (1, 7)
_ARRANGED = {1: _MIDDLE, 2: _SIDE_BY_SIDE, 3: (1, 6, 8), 4: (0, 2, 6, 8)}
"""The cells of the 3x3 grid that shapes occupy in a scene's default layout, by the number of shapes.

Cells are numbered row by row.
"""
_ARRANGED_SHARE = 0.7
_STACKED_SHARE = 0.4
"""The probability that two different shapes in a default layout are stacked rather than side by side."""
_CENTRE_JITTER = 0.015
_SIZE_JITTER = 0.02
_MARGIN, _GAP = 0.03, 0.05
"""The minimum distances from the image's edge and between shapes. Edits allow slightly smaller ones."""


@dataclass(frozen=True)
class Shape:
    """One coloured shape in a scene. Lengths are fractions of the image's side, and y grows downwards."""

    kind: str
    color: str
    size: str
    x: float
    """The x coordinate of the bounding box's centre."""
    y: float
    side: float
    """The side of the bounding box, which is within a few percent of `SIZES[size]`."""


@dataclass(frozen=True)
class Scene:
    """A synthetic scene: coloured shapes that do not touch, on a plain background."""

    shapes: tuple[Shape, ...]
    background: str
    grouped: bool = field(default=False, repr=False)
    """Whether the shapes form two groups on opposite sides of the image."""


Scenes = Callable[[int, int], Scene]
"""A scene generator: a function that returns the scene for a seed and an index."""


def place_name(x: float, y: float) -> str:
    """Return the name of the 3x3 grid cell that contains (x, y), such as `top left`, `bottom` or `center`."""
    column, row = _cell(x, y)
    return f"{('top', '', 'bottom')[row]} {('left', '', 'right')[column]}".strip() or "center"


def is_held_out(kind: str, color: str, x: float, y: float) -> bool:
    """Return whether a combination of kind, colour and grid cell is among the 10% held out for testing.

    Sources with `hold_out` never show these combinations. Each kind, colour and cell occurs in other
    combinations, so the held-out ones test compositional generalisation.
    """
    column, row = _cell(x, y)
    place = row * len(CENTRES) + column
    return (2 * KINDS.index(kind) + list(COLORS).index(color) + place) % 10 == 0


def _cell(x: float, y: float) -> tuple[int, int]:
    """Return the (column, row) of the 3x3 grid cell that contains a point."""
    column, row = (min(int(at * len(CENTRES)), len(CENTRES) - 1) for at in (x, y))
    return column, row


def random_for(purpose: str, seed: int, index: int) -> random.Random:
    """Return an independent, deterministic random generator for this purpose, seed and index."""
    return random.Random(f"scenes {purpose} {seed} {index}")


def sample_scene(seed: int, index: int, groups: float = 0.0) -> Scene:
    """Sample scene `index` for a seed, deterministically.

    Two fifths of the scenes have a single shape, one fifth have identical shapes to count, and two fifths
    have different shapes. With probability `groups`, the scene instead has two groups, side by side or
    stacked.
    """
    rng = random_for("scene", seed, index)
    background = rng.choice(list(BACKGROUNDS))
    if groups and rng.random() < groups:
        return Scene(_two_groups(rng), background, grouped=True)
    plan = rng.choice(("single", "single", "equal", "different", "different"))
    if plan == "different":
        looks = [_look(rng) for _ in range(rng.choice((2, 2, 2, 3, MAX_SHAPES)))]
    else:
        looks = [_look(rng)] * (1 if plan == "single" else rng.randint(2, MAX_SHAPES))
    arranged = rng.random() < _ARRANGED_SHARE
    while (shapes := _place(rng, looks, arranged)) is None:
        pass
    return Scene(shapes, background)


def _two_groups(rng: random.Random) -> tuple[Shape, ...]:
    looks = rng.sample([(kind, color) for kind in KINDS for color in COLORS], 2)
    counts, stacked = rng.choice(((2, 1), (1, 2), (2, 2))), rng.random() < _STACKED_SHARE
    shapes = []
    for look, count, side in zip(looks, counts, CENTRES[::2], strict=True):
        for along in CENTRES[::2] if count == 2 else CENTRES[1:2]:
            x, y = (at + rng.uniform(-_CENTRE_JITTER, _CENTRE_JITTER) for at in (side, along))
            shapes.append(Shape(*look, "medium", *((y, x) if stacked else (x, y)), SIZES["medium"]))
    return tuple(shapes)


def _look(rng: random.Random) -> tuple[str, str]:
    return rng.choice(KINDS), rng.choice(list(COLORS))


def _place(rng: random.Random, looks: list[tuple[str, str]], arranged: bool) -> tuple[Shape, ...] | None:
    """Return a shape for each (kind, colour), with a size and a grid cell, or None if two are too close."""
    if not arranged:
        cells = tuple(rng.sample(range(len(CENTRES) ** 2), len(looks)))
    elif len(set(looks)) == 2 == len(looks) and rng.random() < _STACKED_SHARE:
        cells = _STACKED
    else:
        cells = _ARRANGED[len(looks)]
    if arranged or cells == _MIDDLE:
        size_of = dict.fromkeys(looks, "large" if cells == _MIDDLE else "medium")
    else:  # Shapes of the same kind and colour get the same size, so that one phrase can describe them.
        size_of = {look: rng.choice(list(SIZES)) for look in dict.fromkeys(looks)}
    shapes: list[Shape] = []
    for look, cell in zip(looks, cells, strict=True):
        shape = sample_shape(rng, look, size_of[look], cell)
        if any(too_close(shape, other, _GAP) for other in shapes):
            return None
        shapes.append(shape)
    return tuple(shapes)


def sample_shape(rng: random.Random, look: tuple[str, str], size: str, cell: int) -> Shape:
    """Sample a shape of this (kind, colour) and size in a cell of the 3x3 grid, numbered row by row."""
    side = SIZES[size] * rng.uniform(1 - _SIZE_JITTER, 1 + _SIZE_JITTER)
    row, column = divmod(cell, len(CENTRES))
    x = _clamp_to_margin(CENTRES[column] + rng.uniform(-_CENTRE_JITTER, _CENTRE_JITTER), side, _MARGIN)
    y = _clamp_to_margin(CENTRES[row] + rng.uniform(-_CENTRE_JITTER, _CENTRE_JITTER), side, _MARGIN)
    return Shape(*look, size, x, y, side)


def put(shape: Shape, x: float, y: float, margin: float) -> Shape:
    """Return the shape moved to (x, y), or as near to it as the margin from the image's edge allows."""
    return replace(
        shape, x=_clamp_to_margin(x, shape.side, margin), y=_clamp_to_margin(y, shape.side, margin)
    )


def _clamp_to_margin(at: float, side: float, margin: float) -> float:
    """Clamp one coordinate of a shape's centre so that the shape keeps its margin from the image's edge."""
    nearest_edge = margin + side / 2
    return min(max(at, nearest_edge), 1 - nearest_edge)


def too_close(a: Shape, b: Shape, gap: float) -> bool:
    """Return whether the bounding boxes of two shapes are less than `gap` apart."""
    return max(abs(a.x - b.x), abs(a.y - b.y)) < (a.side + b.side) / 2 + gap


def nearest_color(color: Iterable[float], palette: Mapping[str, RGB]) -> str:
    """Return the name of the palette colour that is nearest to `color`, by Euclidean RGB distance."""
    return min(palette, key=lambda name: math.dist(palette[name], color))
