"""Render scenes as images, antialiased by supersampling."""

from __future__ import annotations

import math

from PIL import Image, ImageChops, ImageDraw

from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, Scene
from nextscale.model.images.encoding import encode_image

MIN_SIZE = 32
MAX_SIZE = 1024

_LINE = 0.05
"""The width of a shape's outline, as a fraction of the image's side."""

Point = tuple[float, float]


def draw(scene: Scene, size: int, outlines: bool = False) -> Image.Image:
    """Render a scene as an RGB image of `size` pixels per side, with filled shapes or only their outlines.

    Raises:
        ValueError: the size is not within 32..1024.
    """
    if not MIN_SIZE <= size <= MAX_SIZE:
        raise ValueError(f"size {size} is not within {MIN_SIZE}..{MAX_SIZE}")
    factor = 8 if size <= 256 else 4
    side = size * factor
    canvas = Image.new("RGB", (side, side), BACKGROUNDS[scene.background])
    for shape in scene.shapes:
        corners = place(shape.kind, shape.x, shape.y, shape.side, side)
        if outlines:
            inside, line = Image.new("1", canvas.size), Image.new("1", canvas.size)
            ImageDraw.Draw(inside).polygon(corners, fill=1)
            ImageDraw.Draw(line).line([*corners, *corners[:2]], 1, round(2 * _LINE * side), joint="curve")
            canvas.paste(COLORS[shape.color], mask=ImageChops.logical_and(inside, line))
        else:
            ImageDraw.Draw(canvas).polygon(corners, fill=COLORS[shape.color])
    return canvas.reduce(factor)


def place(kind: str, x: float, y: float, side: float, pixels: int) -> list[Point]:
    """Return a shape's polygon corners in pixels, in a square image with `pixels` per side.

    `x`, `y` and `side` are fractions of the image's side.
    """
    return [((x + side * u) * pixels - 0.5, (y + side * v) * pixels - 0.5) for u, v in _OUTLINES[kind]]


def png_bytes(image: Image.Image) -> bytes:
    """Encode an image as PNG. Equal images give equal bytes."""
    return encode_image(image, "PNG", compress_level=6)


def _ring(corners: int, *radii: float) -> list[Point]:
    """Return the corners of a regular polygon or star, stretched to fill the unit box.

    The first corner is at the top, and successive corners cycle through `radii`.
    """
    points = []
    for n in range(corners):
        angle, radius = 2 * math.pi * n / corners, radii[n % len(radii)]
        points.append((radius * math.sin(angle), -radius * math.cos(angle)))
    left, right = min(x for x, _ in points), max(x for x, _ in points)
    top, bottom = min(y for _, y in points), max(y for _, y in points)
    return [((x - left) / (right - left) - 0.5, (y - top) / (bottom - top) - 0.5) for x, y in points]


_ARM = 1 / 6
_OUTLINES: dict[str, list[Point]] = {
    "circle": _ring(180, 1.0),
    "square": [(-0.5, -0.5), (0.5, -0.5), (0.5, 0.5), (-0.5, 0.5)],
    "triangle": [(0.0, -0.5), (0.5, 0.5), (-0.5, 0.5)],
    "star": _ring(10, 1.0, 0.4),
    "cross": [
        (-_ARM, -0.5),
        (_ARM, -0.5),
        (_ARM, -_ARM),
        (0.5, -_ARM),
        (0.5, _ARM),
        (_ARM, _ARM),
        (_ARM, 0.5),
        (-_ARM, 0.5),
        (-_ARM, _ARM),
        (-0.5, _ARM),
        (-0.5, -_ARM),
        (-_ARM, -_ARM),
    ],
}
"""The corners of each kind of shape, clockwise, filling the box from (-0.5, -0.5) to (0.5, 0.5)."""
