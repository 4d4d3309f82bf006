"""Detect the background and the shapes in an image of a synthetic scene, from its pixels alone.

The image may be a blurry and noisy reconstruction, or a generated one. A pixel's *cover* is a soft mask
value: how far its colour has moved from the background's towards the shape's. It stays correct at blurred
edges.

A region is classified by template matching against outlines of every kind, size and blur. Regions and
templates are first normalised to small patches with centred mass and equal area, so that only the form
counts. Because of the blurred templates, a blurred star is compared with blurred stars, and is not mistaken
for the circle that it begins to resemble.

Shapes: H, W pixels of the working copy (SIDE x SIDE); 3 is RGB; N any pixels; P colours of the palette, or
pixels of a patch, flat; O template outlines.
"""

from __future__ import annotations

import functools
import itertools
import math
from dataclasses import dataclass

import cv2
import numpy as np
import numpy.typing as npt
from PIL import Image, ImageDraw

from nextscale.jobs.sample_data.scenes.draw import place
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, KINDS, SIZES, nearest_color

Array = npt.NDArray[np.float32]
Pixels = npt.NDArray[np.uint8]
Mask = npt.NDArray[np.bool_]

SIDE = 128
"""The side length in pixels of the working copy, to which every image is resized for detection."""

_MIN_SIDE = 0.75 * min(SIZES.values())
_MAX_SIDE = 1.25 * max(SIZES.values())
_SOME_CONTRAST = 55.0
"""The Euclidean RGB distance from the background above which a pixel is part of a shape."""
_CLEAR_CONTRAST = 75.0
"""The RGB distance from the background that at least `_MIN_AREA` pixels of every shape must exceed."""
_MIN_AREA = 60
"""The minimum area of a shape, in pixels of the working copy. The smallest star has 250."""

_MIN_LIKENESS = 0.95
"""The correlation with the best template below which a region's kind is unknown."""
_PATCH = 40
_ROOT_AREA = 16.0
"""The square root of the area, in pixels, to which a detected shape is scaled before template matching."""
_SOFTNESS = (0.0, 0.006, 0.012, 0.02, 0.028)
"""The templates' blur radii as fractions of the image's side, from sharp images to poor reconstructions."""
_CANVAS = 512
"""The size in pixels at which templates are rendered, before they are reduced to the working copy's size."""


@dataclass(frozen=True)
class Region:
    """One detected shape. Coordinates are fractions of the image's side."""

    kind: str | None
    """The kind of shape, or None if no template matches or the region is far too small or large."""
    color: str
    size: str
    x: float
    y: float
    likeness: float
    """The correlation with the best-matching template, which is at most 1."""
    box: tuple[float, float, float, float] = (0, 0, 1, 1)
    """The bounding box as (left, top, right, bottom)."""
    rgb: tuple[float, ...] = ()
    """The measured colour, from which `color` is named."""


@dataclass(frozen=True)
class Found:
    """The result of shape detection in one image: the background's colour name and the detected shapes."""

    background: str
    regions: tuple[Region, ...]
    background_rgb: tuple[float, ...] = ()
    """The measured colour, from which `background` is named."""


def find_shapes(image: Image.Image) -> Found:
    """Detect the background and the shapes in a square image of any size."""
    resized = image.convert("RGB").resize((SIDE, SIDE), Image.Resampling.BICUBIC)
    # The median filter removes outlier pixels.
    pixels_HW3 = np.asarray(cv2.medianBlur(np.asarray(resized), 3), np.uint8)
    # Channels come first, because numpy is slow along short rows.
    planes_3N = pixels_HW3.reshape(-1, 3).T.astype(np.float32, order="C")
    background, ground_3 = _find_background(pixels_HW3, planes_3N)
    away_3N = planes_3N - ground_3[:, None]
    distance_HW = np.sqrt((away_3N * away_3N).sum(axis=0)).reshape(SIDE, SIDE)
    # A shape is a connected region that differs from the background, and differs clearly in some pixels.
    differs_HW = (distance_HW > _SOME_CONTRAST).astype(np.uint8)
    count, labels_HW = cv2.connectedComponents(differs_HW, connectivity=4)
    clear_pixels = np.bincount(labels_HW[distance_HW > _CLEAR_CONTRAST], minlength=count)
    shapes = [number for number in range(1, count) if clear_pixels[number] >= _MIN_AREA]
    regions = tuple(_classify_region(pixels_HW3, away_3N, ground_3, labels_HW == n) for n in shapes)
    return Found(background, regions, tuple(ground_3.tolist()))


def _find_background(pixels_HW3: Pixels, planes_3N: Array) -> tuple[str, Array]:
    """Return the name of the background that most pixels are closest to, and its actual RGB in this image."""
    palette_P3 = np.array([*BACKGROUNDS.values(), *COLORS.values()], np.float32)
    # |pixel - color|^2 is smallest where pixel . color - |color|^2 / 2 is largest, which needs only one
    # matrix product. For one so small, the threads of BLAS would cost more than the arithmetic.
    nearness_PN = np.einsum("pc,cn->pn", palette_P3, planes_3N)
    nearness_PN -= (palette_P3**2).sum(axis=1, keepdims=True) / 2
    nearest_N = nearness_PN.max(axis=0)
    members: dict[str, Mask] = {}
    taken_N = np.zeros(len(nearest_N), np.bool_)  # A pixel equally near two backgrounds counts for the first.
    for name, nearness_N in zip(BACKGROUNDS, nearness_PN, strict=False):
        members[name] = (nearness_N == nearest_N) & ~taken_N
        taken_N |= members[name]
    best = max(members, key=lambda name: np.count_nonzero(members[name]))
    if not members[best].any():
        return best, np.array(BACKGROUNDS[best], np.float32)
    return best, _median(pixels_HW3, members[best].reshape(SIDE, SIDE))


def _median(pixels_HW3: Pixels, mask_HW: Mask) -> Array:
    """Return each channel's median over a non-empty mask, using histograms, which are faster than sorting."""
    chosen_HW, count = mask_HW.astype(np.uint8), np.count_nonzero(mask_HW)
    counts = (cv2.calcHist([pixels_HW3], [channel], chosen_HW, [256], [0, 256]) for channel in range(3))
    middles = [one.cumsum().searchsorted([(count - 1) // 2, count // 2], side="right") for one in counts]
    return np.array([(low + high) / 2 for low, high in middles], np.float32)


def _classify_region(pixels_HW3: Pixels, away_3N: Array, ground_3: Array, mask_HW: Mask) -> Region:
    """Classify the colour, size and kind of one region. `away_3N` is each pixel minus the background."""
    # The colour is the median of the innermost quarter, away from the soft edge.
    padded_HW = cv2.copyMakeBorder(mask_HW.astype(np.uint8), 1, 1, 1, 1, cv2.BORDER_CONSTANT)
    depth_HW = cv2.distanceTransform(padded_HW, cv2.DIST_L2, 3)[1:-1, 1:-1]
    deep_HW = depth_HW >= np.quantile(depth_HW[mask_HW], 0.75)
    color_3 = _median(pixels_HW3, deep_HW & mask_HW)
    cover_HW = _cover(away_3N, color_3 - ground_3, mask_HW)
    kinds, patches_OP, side_O = _outlines()
    likeness_O = patches_OP @ _patch(cover_HW)
    best = int(likeness_O.argmax())
    likeness = float(likeness_O[best])
    side = float(side_O[best] * np.sqrt(cover_HW.sum())) / SIDE
    known = likeness >= _MIN_LIKENESS and _MIN_SIDE <= side <= _MAX_SIDE
    x, y = _centre_of_mass(cover_HW)
    left, top, width, height = (length / SIDE for length in cv2.boundingRect(mask_HW.astype(np.uint8)))
    return Region(
        kind=kinds[best] if known else None,
        color=nearest_color(color_3, COLORS),
        size=min(SIZES, key=lambda name: abs(math.log(SIZES[name] / side))),
        x=x / SIDE,
        y=y / SIDE,
        likeness=likeness,
        box=(left, top, left + width, top + height),
        rgb=tuple(color_3.tolist()),
    )


def _cover(away_3N: Array, towards_3: Array, mask_HW: Mask) -> Array:
    """Return a region's soft mask, from 0 on the background to 1 on the shape, within a few pixels of it."""
    length_squared = towards_3 @ towards_3
    if length_squared < 1:  # Specks scattered around the background's colour have no direction.
        return mask_HW.astype(np.float32)
    share_HW = (towards_3 @ away_3N / length_squared).reshape(SIDE, SIDE)
    around_HW = cv2.dilate(mask_HW.astype(np.uint8), np.ones((9, 9), np.uint8))
    return np.asarray(share_HW.clip(0, 1) * around_HW, np.float32)


@functools.cache
def _outlines() -> tuple[list[str], Array, Array]:
    """Render the templates for classifying shapes, one for each kind, size and amount of blur.

    Returns:
        For the O templates: their kinds, their normalised masks of P pixels [O, P], and the ratio of each
            shape's side to the square root of its area [O].
    """
    kinds: list[str] = []
    patches: list[Array] = []
    sides: list[float] = []
    for kind, side, softness in itertools.product(KINDS, SIZES.values(), _SOFTNESS):
        canvas = Image.new("L", (_CANVAS, _CANVAS))
        ImageDraw.Draw(canvas).polygon(place(kind, 0.5, 0.5, side, _CANVAS), fill=255)
        cover_HW = np.asarray(canvas.reduce(_CANVAS // SIDE), np.float32) / np.float32(255)
        if softness:
            cover_HW = np.asarray(cv2.GaussianBlur(cover_HW, (0, 0), softness * SIDE), np.float32)
        kinds.append(kind)
        patches.append(_patch(cover_HW))
        sides.append(float(side * SIDE / np.sqrt(cover_HW.sum())))
    return kinds, np.stack(patches), np.array(sides, np.float32)


def _patch(cover_HW: Array) -> Array:
    """Normalise a soft mask to a flat patch: centred, of fixed area, with zero mean and unit length."""
    x, y = _centre_of_mass(cover_HW)
    zoom = _ROOT_AREA / float(np.sqrt(cover_HW.sum()))
    shift = [_PATCH / 2 - zoom * x + (zoom - 1) / 2, _PATCH / 2 - zoom * y + (zoom - 1) / 2]
    matrix = np.array([[zoom, 0, shift[0]], [0, zoom, shift[1]]], np.float32)
    patch_P = cv2.warpAffine(cover_HW, matrix, (_PATCH, _PATCH), flags=cv2.INTER_LINEAR).ravel()
    centred_P: Array = patch_P - patch_P.mean()
    return centred_P / np.float32(np.linalg.norm(centred_P) + 1e-9)


def _centre_of_mass(cover_HW: Array) -> tuple[float, float]:
    """Return a soft mask's centre of mass as (x, y) in pixels. The centre of the first pixel is at 0.5."""
    at_H, at_W = (np.arange(length) + 0.5 for length in cover_HW.shape)
    total = cover_HW.sum()
    return float(cover_HW.sum(axis=0) @ at_W / total), float(cover_HW.sum(axis=1) @ at_H / total)
