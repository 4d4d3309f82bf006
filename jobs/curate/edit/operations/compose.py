"""Compose new images with fully known contents, by placing cut-out objects in front of a background."""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import numpy.typing as npt
from PIL import Image

from nextscale.jobs.curate.edit.operations.names import Name

Box = tuple[float, float]
"""A size (width, height) or a centre (x, y), as fractions of the canvas."""

COLORS = {
    "white": (250, 250, 250),
    "light gray": (208, 208, 210),
    "beige": (234, 221, 194),
    "light blue": (170, 205, 236),
    "light green": (182, 222, 178),
    "pink": (245, 192, 208),
    "yellow": (248, 222, 110),
    "dark blue": (32, 52, 108),
    "dark green": (30, 86, 58),
    "black": (18, 18, 20),
}
"""The RGB colours of the plain backgrounds, by name."""

_ASPECTS = ((1, 1), (4, 3), (3, 4))
_VISIBLE_DISTANCE, _VISIBLE_SHARE = 80.0, 0.8
_MOST_ENLARGED = 1.5
_LEAST_SIDE = 96


@dataclass(frozen=True)
class Thing:
    """A cut-out object: its RGBA image cropped to its bounding box, its name, and its source sample's id."""

    layer: Image.Image
    name: Name
    named: bool
    """Whether the object's name comes from its caption, as opposed to the generic "the object"."""
    parent: int


@dataclass(frozen=True)
class Ground:
    """A background image, with its name for instructions (`words`) and, for a photo, its sample id."""

    image: Image.Image
    words: str
    parent: int | None = None


@dataclass(frozen=True)
class Placed:
    """A cut-out object placed on a canvas, with its centre and the box that it is scaled to fit."""

    thing: Thing
    at: Box
    box: Box


@dataclass(frozen=True)
class Shot:
    """A composition to render: a background and the objects placed on it, in drawing order."""

    ground: Ground
    placed: tuple[Placed, ...] = ()

    @property
    def parents(self) -> list[int]:
        """The ids of the curated samples that the objects and the background come from."""
        ground = [] if self.ground.parent is None else [self.ground.parent]
        return [*(one.thing.parent for one in self.placed), *ground]


def canvas_size(thing: Thing, box: Box, max_side: int, rng: random.Random) -> tuple[int, int]:
    """Choose a canvas size, with a random aspect ratio, at which an object fills `box` without upscaling."""
    across, down = rng.choice(_ASPECTS)
    width, height = thing.layer.size
    # Pixels per unit, for a canvas of (across, down) units.
    unit = max(width / (across * box[0]), height / (down * box[1]), _LEAST_SIDE / min(across, down))
    unit = min(unit, max_side / max(across, down))
    return round(unit * across), round(unit * down)


def plain_ground(
    size: tuple[int, int], things: Sequence[Thing], rng: random.Random, without: str = ""
) -> Ground:
    """Choose a single-colour background, other than `without`, on which all objects are clearly visible."""
    samples = [_sample_opaque_pixels(thing.layer) for thing in things]
    shares = {
        c: min(_visible_fraction(opaque_N3, rgb) for opaque_N3 in samples)
        for c, rgb in COLORS.items()
        if c != without
    }
    clear = [name for name, share in shares.items() if share >= _VISIBLE_SHARE]
    name = rng.choice(clear) if clear else max(shares, key=lambda name: shares[name])
    return Ground(Image.new("RGB", size, COLORS[name]), name)


def compose(shot: Shot) -> Image.Image:
    """Render a composition by scaling its objects and pasting them onto the background."""
    canvas = shot.ground.image.copy()
    for one in shot.placed:
        width, height = one.thing.layer.size
        fitting = min(one.box[0] * canvas.width / width, one.box[1] * canvas.height / height)
        scale = min(fitting, _MOST_ENLARGED)
        size = (max(1, round(width * scale)), max(1, round(height * scale)))
        layer = one.thing.layer.resize(size, Image.Resampling.LANCZOS)
        left = _clamp_start(one.at[0] * canvas.width, size[0], canvas.width)
        top = _clamp_start(one.at[1] * canvas.height, size[1], canvas.height)
        canvas.paste(layer, (left, top), layer)
    return canvas


def close_up(shot: Shot, shown: float) -> Shot:
    """Return a composition zoomed in on its only object, showing the fraction `shown` of each side.

    The object is centred and redrawn from its own image, so it stays as sharp as that image allows.
    """
    (one,) = shot.placed
    ground = replace(shot.ground, image=closer(shot.ground.image, one.at, shown))
    return Shot(ground, (replace(one, at=(0.5, 0.5), box=(one.box[0] / shown, one.box[1] / shown)),))


def closer(image: Image.Image, centre: Box, shown: float) -> Image.Image:
    """Crop an image around a centre to the fraction `shown` of its sides, and enlarge it to its old size."""
    width, height = (max(1, round(side * shown)) for side in image.size)
    left = _clamp_start(centre[0] * image.width, width, image.width)
    top = _clamp_start(centre[1] * image.height, height, image.height)
    return image.resize(image.size, Image.Resampling.LANCZOS, (left, top, left + width, top + height))


def is_clear(layer: Image.Image, ground: Ground) -> bool:
    """Return whether an object stands out from a background. This is assumed to be true on a photo."""
    return (
        ground.parent is not None
        or _visible_fraction(_sample_opaque_pixels(layer), COLORS[ground.words]) >= _VISIBLE_SHARE
    )


def _clamp_start(centre: float, part: int, whole: int) -> int:
    """Return the start of a span of length `part` around `centre`, shifted inwards to fit in `whole`."""
    return min(max(round(centre - part / 2), 0), whole - part)


def _sample_opaque_pixels(layer: Image.Image) -> npt.NDArray[np.float64]:
    """Return the colours [N, 3] of the opaque pixels in a thumbnail of an object."""
    small = layer.copy()
    small.thumbnail((64, 64))
    pixels = np.asarray(small, np.float64)
    return pixels[pixels[..., 3] > 127][:, :3]


def _visible_fraction(opaque_N3: npt.NDArray[np.float64], ground: tuple[int, int, int]) -> float:
    """Return the fraction of an object's opaque pixels that differ clearly from a background colour."""
    distance = np.sqrt(((opaque_N3 - np.array(ground)) ** 2).sum(axis=1))
    return float((distance >= _VISIBLE_DISTANCE).mean()) if len(opaque_N3) else math.nan
