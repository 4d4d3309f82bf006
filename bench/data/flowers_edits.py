"""Compute editing pairs from close-ups of flowers: recolouring the petals, and colouring a grey photo.

Each photo gets a grey version and two recoloured ones. Nine pairs share these four images, so the
autoencoder, whose latents are cached, encodes fewer than one image for every two pairs.

Shapes: H W pixels, C colour channels.
"""

from __future__ import annotations

import random
import shutil
from collections.abc import Mapping, Sequence
from itertools import product
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageFilter

from nextscale.jobs.media.images import decode, fit

Array = npt.NDArray[np.floating[Any]]

SIDE = 128
EDITED_PHOTOS = 200
"""The number of photos to edit: those whose petals separate best from their background."""
PETAL_COLOURS = {
    "red": (205, 20, 30),
    "orange": (245, 125, 20),
    "yellow": (240, 205, 25),
    "blue": (55, 95, 220),
    "purple": (140, 60, 190),
    "pink": (240, 125, 175),
    "white": (225, 225, 220),
}
"""The colours that an instruction can ask for, each with the RGB value of an average petal."""
RECOLOUR_FORMS = ("Make the flower {colour}.", "Make the {kind} {colour}.", "make it {colour}")
COLOUR_FORMS = ("Colour the flower {colour}.", "Colour the {kind} {colour}.", "colour it {colour}")
"""The instructions for a grey photo."""

_RADIUS_HW = np.hypot(*(np.mgrid[:SIDE, :SIDE] + 0.5) / SIDE - 0.5)
_MIDDLE_HW, _EDGE_HW = _RADIUS_HW < 0.3, _RADIUS_HW > 0.55


def load_photo(file: Path) -> Image.Image:
    """Return the central square of a photo at the model's size."""
    return fit(decode(file.read_bytes()), SIDE, SIDE)


def find_petals(photo: Image.Image, colour: str) -> Array:
    """Return a soft mask [H, W] of the pixels that have the colour of the flower in the middle."""
    hue_HW, saturation_HW, value_HW = np.moveaxis(np.asarray(photo.convert("HSV")) / 255, 2, 0)
    if colour == "white":
        mask_HW = _ramp(saturation_HW, 0.38, 0.22) * _ramp(value_HW, 0.35, 0.55)
    else:
        turns_HW = np.exp(2j * np.pi * hue_HW)
        middle = (turns_HW * saturation_HW * value_HW**2)[_MIDDLE_HW].sum()
        degrees_HW = np.abs(np.angle(turns_HW / middle, deg=True))
        is_not_green_HW = _ramp(np.abs(360 * hue_HW - 120), 52, 60)
        is_vivid_HW = _ramp(saturation_HW, 0.04, 0.15) * _ramp(value_HW, 0.12, 0.3)
        mask_HW = _ramp(degrees_HW, 45, 30) * is_not_green_HW * is_vivid_HW
    mask = Image.fromarray((255 * mask_HW).astype(np.uint8)).filter(ImageFilter.GaussianBlur(0.6))
    return np.asarray(mask) / 255


def recolour(photo: Image.Image, mask_HW: Array, colour: str) -> Image.Image:
    """Paint the masked pixels in one of the `PETAL_COLOURS`, and keep their shading."""
    pixels_HWC, target_C = np.asarray(photo) / 255, np.array(PETAL_COLOURS[colour]) / 255
    light_HW, weights_HW = pixels_HWC.mean(axis=2), mask_HW + 1e-6
    mean = np.average(light_HW, weights=weights_HW)
    deviation = np.sqrt(np.average((light_HW - mean) ** 2, weights=weights_HW))
    shade_HW1 = ((light_HW - mean) / max(deviation, 0.05))[..., None]
    darker_HWC = target_C * np.exp(0.3 * shade_HW1)
    lighter_HWC = 1 - (1 - target_C) * np.exp(-0.2 * shade_HW1)
    painted_HWC = np.where(shade_HW1 < 0, darker_HWC, lighter_HWC)
    blended_HWC = pixels_HWC + mask_HW[..., None] * (painted_HWC - pixels_HWC)
    return Image.fromarray((255 * blended_HWC).round().astype(np.uint8))


def write_edits(photos: Path, rows: Sequence[Mapping[str, Any]], out: Path) -> int:
    """Write pairs for a source of the kind `pairs`, and return their number.

    Args:
        photos: the folder of the photos.
        rows: the `file_name`, `kind` and `colour` of each photo.
    """
    shutil.rmtree(out, ignore_errors=True)
    for folder in ("control", "target"):
        (out / folder).mkdir(parents=True)
    count = 0
    for row in _select_rows(photos, rows):
        photo, rng = load_photo(photos / row["file_name"]), random.Random(row["file_name"])
        mask_HW = find_petals(photo, row["colour"])
        others = rng.sample([colour for colour in PETAL_COLOURS if colour != row["colour"]], 2)
        targets = {row["colour"]: photo} | {colour: recolour(photo, mask_HW, colour) for colour in others}
        sources = targets | {"grey": photo.convert("L").convert("RGB")}
        for before, after in product(sources, targets):
            if before != after:
                name = f"{Path(row['file_name']).stem}-{before}-{after}"
                form = rng.choice(COLOUR_FORMS if before == "grey" else RECOLOUR_FORMS)
                sources[before].save(out / "control" / f"{name}.png")
                targets[after].save(out / "target" / f"{name}.png")
                (out / "target" / f"{name}.txt").write_text(form.format(colour=after, kind=row["kind"]))
                count += 1
    return count


def _select_rows(photos: Path, rows: Sequence[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Return equally many photos of each kind, whose masks best cover the middle and avoid the corners."""

    def measure_separation(row: Mapping[str, Any]) -> float:
        mask_HW = find_petals(load_photo(photos / row["file_name"]), row["colour"])
        return float(min(mask_HW[_MIDDLE_HW].mean(), 0.6) - mask_HW[_EDGE_HW].mean())

    ranked, kinds = sorted(rows, key=measure_separation, reverse=True), sorted({row["kind"] for row in rows})
    per_kind = EDITED_PHOTOS // len(kinds)
    return [row for kind in kinds for row in [one for one in ranked if one["kind"] == kind][:per_kind]]


def _ramp(values_HW: Array, zero_at: float, one_at: float) -> Array:
    ramp_HW: Array = np.clip((values_HW - zero_at) / (one_at - zero_at), 0, 1)
    return ramp_HW
