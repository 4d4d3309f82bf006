"""Compute edits of a scene, each with an instruction in one of many wordings.

Encoding an image costs more than training on it several times. So an edited image also serves as the input of
the opposite edit, and of the other edits of its kind. Only pasted cutouts ever move.

Shapes: H W pixels, 3 channels.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import permutations

import numpy as np
from PIL import Image, ImageEnhance, ImageFilter, ImageOps

from bench.base.photos import SIDE, correct_articles
from bench.base.scenes import BACKDROPS, COLOURS, Cutout, Scene, paint_backdrop
from nextscale.jobs.curate.edit.operations.whole import expose, grayscale, sepia
from nextscale.jobs.curate.edit.operations.wording import say


@dataclass(frozen=True)
class Edit:
    """An input image, an instruction and the image that the instruction asks for."""

    kind: str
    before: Image.Image
    after: Image.Image
    instruction: str


_WORDINGS = {
    "grey": "Make {it} black and white|Turn {it} black and white|Convert {it} to grayscale|Remove all colour",
    "sepia": "Make {it} sepia|Give {it} a sepia tone|Turn {it} into an old sepia photo",
    "darker": "Make {it} darker|Darken {it}|Dim the light|Lower the exposure",
    "brighter": "Make {it} brighter|Brighten {it}|Make {it} lighter|Raise the exposure",
    "warmer": "Make {it} warmer|Make the light warmer|Give {it} warm colors",
    "cooler": "Make {it} cooler|Make the light cooler|Give {it} cold colors",
    "night": "Make it night|Show {it} at night|Turn {it} into a night scene",
    "day": "Make it day|Show {it} by daylight|Turn {it} into a daytime scene",
    "fog": "Add fog|Make {it} foggy|Cover {it} in mist",
    "clear": "Remove the fog|Make {it} clear|Remove the haze from {it}",
    "invert": "Invert the colors|Invert {it}|Turn {it} into a negative",
    "blur": "Blur {it}|Make {it} blurry|Put {it} out of focus",
    "flat": "Lower the contrast|Give {it} less contrast|Make {it} look faded",
    "contrast": "Increase the contrast|Give {it} more contrast|Make {it} more vivid",
    "vignette": "Add a vignette|Darken the corners|Give {it} a vignette",
    "tint": "Tint {it} {colour}|Give {it} a {colour} tint|Show {it} in shades of {colour}",
    "frame": "Add a {colour} frame|Put a {colour} border around {it}|Give {it} a {colour} frame",
    "recolour": "Make the {name} {colour}|Turn the {name} {colour}|Paint the {name} {colour}|"
    "Change the {name} to {colour}",
    "background": "Make the background {colour}|Change the background to {colour}|"
    "Put the {name} on a {colour} background",
    "remove": "Remove the {name}|Erase the {name}|Take the {name} out of {it}",
}
_MOTIONS = (
    "The {name} moves to the {side}.",
    "A {name} is moving {side}, and the rest of the scene stays the same.",
    "In the second frame, the {name} is further to the {side}.",
    "The camera is still while a {name} goes {side}.",
    "The image shows a {name} in front of a {scene}. It has moved {side}.",
    "There is a {name} near the {scene}, on its way to the {side}.",
    "Move the {name} to the {side}.",
)
"""Most of these texts resemble a VLM's text between two frames, after which the scene must stay as it is."""


def _expose(image: Image.Image, stops: float) -> Image.Image:
    return Image.fromarray(np.rint(expose(np.asarray(image, np.float32), stops)).astype(np.uint8))


def _multiply(image: Image.Image, factors: Sequence[float] | np.ndarray) -> Image.Image:
    return Image.fromarray((np.asarray(image) * np.asarray(factors)).clip(0, 255).astype(np.uint8))


def _add_vignette(image: Image.Image) -> Image.Image:
    radius_HW = np.hypot(*np.meshgrid(*[np.linspace(-1, 1, SIDE)] * 2))
    return _multiply(image, (1.7 - 1.4 * radius_HW[..., None]).clip(0.05, 1))


def _tint(scene: Scene, colour: str) -> Image.Image:
    return ImageOps.colorize(scene.image.convert("L"), "black", "white", COLOURS[colour])


def _add_frame(scene: Scene, colour: str) -> Image.Image:
    return ImageOps.expand(ImageOps.crop(scene.image, 8), 8, COLOURS[colour])


def _recolour(scene: Scene, colour: str) -> Image.Image:
    """Paint the subject in a colour. Its light and shade remain, relative to its median brightness."""
    assert scene.mask is not None
    grey_HW = np.asarray(scene.image.convert("L"), np.float32)
    shade_HW = 128 + 0.8 * (grey_HW - np.median(grey_HW[np.asarray(scene.mask) > 127]))
    shade = Image.fromarray(shade_HW.clip(0, 255).astype(np.uint8))
    painted = ImageOps.colorize(shade, "black", "white", COLOURS[colour])
    return Image.composite(painted, scene.image, scene.mask)


_FILTERS: dict[str, tuple[Callable[[Image.Image], Image.Image], str | None]] = {
    "darker": (lambda image: _expose(image, -2.2), "brighter"),
    "brighter": (lambda image: _expose(image, 2.0), "darker"),
    "warmer": (lambda image: _multiply(image, (1.3, 1, 0.6)), "cooler"),
    "cooler": (lambda image: _multiply(image, (0.65, 1, 1.4)), "warmer"),
    "night": (lambda image: _multiply(ImageEnhance.Color(image).enhance(0.6), (0.25, 0.35, 0.6)), "day"),
    "fog": (lambda image: Image.blend(image, Image.new("RGB", image.size, "gainsboro"), 0.55), "clear"),
    "invert": (ImageOps.invert, "invert"),
    "flat": (lambda image: ImageEnhance.Contrast(image).enhance(0.45), "contrast"),
    "blur": (lambda image: image.filter(ImageFilter.GaussianBlur(5)), None),
    "vignette": (_add_vignette, None),
    "grey": (grayscale, None),
    "sepia": (sepia, None),
}
"""The edits without an argument, each with the kind of the edit that undoes it."""

_PAINTERS: dict[str, Callable[[Scene, str], Image.Image]] = {
    "tint": _tint,
    "frame": _add_frame,
    "recolour": _recolour,
    "background": lambda scene, colour: scene.replace_background(paint_backdrop(colour)),
}
"""The edits that take a colour."""

KINDS_FOR_ANY_IMAGE = (*_FILTERS, "tint", "frame")
KINDS_WITH_MASK = ("recolour", "background")


def compute_edits(scene: Scene, kind: str, rng: random.Random) -> Iterator[Edit]:
    """Yield an edit of one kind, and then the further edits that need at most one more image."""
    if kind in _FILTERS:
        apply, opposite = _FILTERS[kind]
        edited = apply(scene.image)
        yield Edit(kind, scene.image, edited, _write_instruction(kind, rng))
        if opposite:
            yield Edit(opposite, edited, scene.image, _write_instruction(opposite, rng))
        return
    colours = rng.sample(list(BACKDROPS if kind == "background" else COLOURS), 2)
    images = {"": scene.image} | {colour: _PAINTERS[kind](scene, colour) for colour in colours}
    for old, new in permutations(images, 2):
        if new:
            yield Edit(kind, images[old], images[new], _write_instruction(kind, rng, scene.name, new))


def compute_removal(scene: Scene, cutout: Cutout, rng: random.Random) -> Edit:
    """Paste a cutout into a scene, and return the edit that removes the cutout again."""
    pasted = cutout.place(scene.image, rng.randint(40, 60), (rng.randint(28, 100), rng.randint(28, 100)))
    return Edit("remove", pasted.image, scene.image, _write_instruction("remove", rng, cutout.name))


def compute_motions(scene: Scene, cutout: Cutout, rng: random.Random) -> Iterator[Edit]:
    """Paste a cutout into a scene, and yield the edits that move it right, move it left and remove it."""
    size, x, y = rng.randint(28, 44), rng.randint(24, 88), rng.randint(28, 100)
    left, right = (cutout.place(scene.image, size, (x + moved, y)).image for moved in (0, 16))
    for side, before, after in (("right", left, right), ("left", right, left)):
        text = rng.choice(_MOTIONS).format(name=cutout.name, side=side, scene=scene.name)
        yield Edit("move", before, after, correct_articles(text))
    yield Edit("remove", left, scene.image, _write_instruction("remove", rng, cutout.name))


def _write_instruction(kind: str, rng: random.Random, name: str = "", colour: str = "") -> str:
    it = rng.choice(("it", "the photo", "the image", "the picture", "this"))
    return correct_articles(say(rng, *_WORDINGS[kind].split("|")).format(it=it, name=name, colour=colour))
