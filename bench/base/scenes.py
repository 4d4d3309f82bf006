"""Separate subjects from their backgrounds, and composite them onto other backgrounds.

Shapes: H W pixels, 3 channels.
"""

from __future__ import annotations

import random
import re
from dataclasses import dataclass
from pathlib import Path

import cv2
import numpy as np
from PIL import Image, ImageFilter

from bench.base.photos import SIDE

COLOURS = {
    "red": (205, 35, 40),
    "orange": (240, 135, 25),
    "yellow": (240, 210, 40),
    "green": (55, 155, 65),
    "blue": (45, 95, 215),
    "purple": (135, 60, 190),
    "pink": (245, 135, 185),
}
BACKDROPS = COLOURS | {"white": (240, 240, 240), "grey": (135, 135, 135), "black": (18, 18, 18)}
_STAMP_FOLDERS = ("animals", "food", "household", "sports", "vehicles")
_NAMED = re.compile(r"An? ([a-z]+(?: [a-z]+){0,2})\.")


@dataclass(frozen=True)
class Scene:
    """An image with the name of its subject, and the subject's mask if that is known."""

    image: Image.Image
    name: str
    mask: Image.Image | None = None

    def replace_background(self, background: Image.Image) -> Image.Image:
        """Return the subject, at the same position, in front of another background."""
        assert self.mask is not None
        return Image.composite(self.image, background, self.mask)


@dataclass(frozen=True)
class Cutout:
    """A subject on a transparent background."""

    image: Image.Image
    name: str

    def place(self, background: Image.Image, side: int, centre: tuple[int, int]) -> Scene:
        """Paste the subject onto a background, with a longer side of `side` pixels."""
        width, height = (max(1, length * side // max(self.image.size)) for length in self.image.size)
        layer = Image.new("RGBA", background.size)
        corner = centre[0] - width // 2, centre[1] - height // 2
        layer.paste(self.image.resize((width, height), Image.Resampling.LANCZOS), corner)
        mask = layer.getchannel("A")
        return Scene(Image.composite(layer.convert("RGB"), background, mask), self.name, mask)


def read_cutouts(stamps: Path) -> list[Cutout]:
    """Return Tux Paint's stamps of animals and things, except thin ones and those without a short name."""
    cutouts = []
    for file in sorted(file for folder in _STAMP_FOLDERS for file in (stamps / folder).rglob("*.png")):
        caption = file.with_suffix(".txt")
        if caption.exists() and (named := _NAMED.match(caption.read_text("utf-8"))):
            image = Image.open(file).convert("RGBA")
            if 0.2 < np.asarray(image)[..., 3].sum() / 255 / max(image.size) ** 2 < 0.9:
                cutouts.append(Cutout(image, named[1]))
    return cutouts


def find_mask(image: Image.Image) -> Image.Image | None:
    """Segment the subject in the middle of a photo with GrabCut. Return None if the result is implausible."""
    labels_HW = np.full((SIDE, SIDE), cv2.GC_BGD, np.uint8)
    labels_HW[2:-2, 2:-2] = cv2.GC_PR_BGD
    cv2.circle(labels_HW, (SIDE // 2, SIDE // 2), SIDE * 3 // 8, cv2.GC_PR_FGD, -1)
    cv2.setRNGSeed(0)
    cv2.grabCut(np.asarray(image), labels_HW, None, None, None, 2, cv2.GC_INIT_WITH_MASK)
    outlines, _ = cv2.findContours(labels_HW & 1, cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_SIMPLE)
    if not outlines:
        return None
    outline = max(outlines, key=cv2.contourArea)
    area = cv2.contourArea(outline)
    is_compact = area > 0.7 * cv2.contourArea(cv2.convexHull(outline)) and area > 0.9 * (labels_HW & 1).sum()
    if not (is_compact and 0.2 < area / SIDE**2 < 0.7):
        return None
    mask_HW = cv2.drawContours(np.zeros_like(labels_HW), [outline], 0, 255, -1)
    return Image.fromarray(mask_HW).filter(ImageFilter.GaussianBlur(0.7))


def paint_backdrop(colour: str) -> Image.Image:
    """Return a plain background in one of the `BACKDROPS`, which gets slightly darker towards the bottom."""
    pixels_HW3 = np.linspace(1.03, 0.85, SIDE)[:, None, None] * np.full((SIDE, SIDE, 3), BACKDROPS[colour])
    return Image.fromarray(pixels_HW3.astype(np.uint8))


def cut_background(photo: Image.Image, rng: random.Random) -> Image.Image:
    """Enlarge a corner of a photo, which usually shows leaves, sky or a floor, to serve as a background."""
    side = round(photo.width * rng.uniform(0.15, 0.35))
    left, top = (rng.choice((0, photo.width - side)) for _ in range(2))
    return photo.resize((SIDE, SIDE), Image.Resampling.BICUBIC, (left, top, left + side, top + side))
