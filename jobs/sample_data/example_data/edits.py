"""Compute example edits from photos: another colour, black and white, sepia, darker and brighter.

The operations are few and strong, so that a tiny model sees each of them often enough to learn it.

Shapes: H, W pixels; 3 is RGB, or Pillow's hue, saturation and value, each in 0..255.
"""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import PurePosixPath

import numpy as np
from PIL import Image

from nextscale.jobs.curate.edit.operations.whole import Floats, expose, grayscale, sepia
from nextscale.jobs.curate.edit.operations.wording import say
from nextscale.jobs.sample_data.example_data.datasets import PRODUCE

_FLOWERS = frozenset({"dandelion", "roses", "sunflowers", "tulips"})
"""The folders of flowers that may be recoloured. Of a daisy, only the yellow centre would change."""

_HUES = {"red": 0, "yellow": 38, "blue": 160, "purple": 196}
_LEAVES_AND_SKY = (50, 178)
"""The range of hues from yellowish green to blue. Saturated pixels of any other hue count as petals."""
_MAX_TRIES = 60
"""The number of photos that an operation tries in one turn. Only a minority of photos can be recoloured."""


@dataclass(frozen=True)
class Photo:
    """A decoded RGB photo, with its path below the dataset's folder, such as `roses/1.jpg`."""

    name: str
    image: Image.Image

    @property
    def kind(self) -> str:
        """The name of the photo's folder."""
        return PurePosixPath(self.name).parent.name


@dataclass(frozen=True)
class Edit:
    """A photo, the edited image of the same size, and the instruction that asks for the change."""

    before: Photo
    after: Image.Image
    instruction: str


@dataclass(frozen=True)
class _Operation:
    """One kind of edit. `apply` returns None for a photo on which the edit would be wrong or invisible."""

    apply: Callable[[Photo], Image.Image | None]
    wordings: tuple[str, ...]


def compute_edits(photos: Iterable[Photo], count: int) -> Iterator[Edit]:
    """Yield up to `count` edits, each of another photo. The same photos always give the same edits.

    The operations take turns, and each takes the next photo that it suits. If an operation finds no such
    photo, a skipped photo gets any operation that suits it.
    """
    unseen, skipped = iter(photos), deque[Photo](maxlen=count)
    for turn in range(count):
        first = turn % len(_OPERATIONS)
        operations = _OPERATIONS[first:] + _OPERATIONS[:first]
        edit = None
        for photo in islice(unseen, _MAX_TRIES):
            if edit := _edit(photo, operations[0]):
                break
            skipped.append(photo)
        while edit is None and skipped:
            photo = skipped.pop()
            edit = next(filter(None, (_edit(photo, operation) for operation in operations)), None)
        if edit is None:
            return
        yield edit


def _edit(photo: Photo, operation: _Operation) -> Edit | None:
    after = operation.apply(photo)
    if after is None:
        return None
    # The colour in a folder's name, as in `red peppers`, would be confused with the new colour.
    noun = photo.kind.split()[-1] if photo.kind in PRODUCE else None
    wording = say(random.Random(photo.name), *operation.wordings)
    return Edit(photo, after, wording.format(whole=noun or "flower", part=noun or "petals"))


def _recolour(photo: Photo, hue: int) -> Image.Image | None:
    """Give a flower's petals or a pile of produce another hue, keeping their light and shade.

    The result is None unless bright pixels of a clearly different hue fill much of the middle. The edge of a
    flower's photo must also be mostly background. White subjects and brown backgrounds are thus skipped.
    """
    is_flower = photo.kind in _FLOWERS
    if not (is_flower or photo.kind in PRODUCE):
        return None
    hue_HW, saturation_HW, value_HW = np.moveaxis(np.asarray(photo.image.convert("HSV"), np.float32), 2, 0)
    low, high = _LEAVES_AND_SKY
    is_warm_HW = np.maximum(_ramp(hue_HW, low + 3, low - 3), _ramp(hue_HW, high - 4, high + 4))
    is_vivid_HW = is_warm_HW * _ramp(saturation_HW, 45, 90) if is_flower else _ramp(saturation_HW, 110, 150)
    subject_HW = is_vivid_HW * _ramp(value_HW, 35, 80)
    distance_HW = np.abs((hue_HW - hue + 128) % 256 - 128)
    changed_HW = (subject_HW > 0.9) & (value_HW > (120 if is_flower else 80)) & (distance_HW > 24)
    height, width = changed_HW.shape
    in_middle = changed_HW[height // 4 : -height // 4, width // 4 : -width // 4].mean()
    at_edge = np.concatenate([subject_HW[0], subject_HW[-1], subject_HW[:, 0], subject_HW[:, -1]]).mean()
    if in_middle < 0.35 or (is_flower and at_edge > 0.25) or changed_HW.sum() < 0.6 * subject_HW.sum():
        return None
    lifted_HW = 255 * (value_HW / 255) ** 0.7  # A dark yellow would look olive.
    hsv_HW3 = np.stack([np.full_like(hue_HW, hue), np.maximum(saturation_HW, 170), lifted_HW], axis=2)
    painted = Image.frombytes("HSV", photo.image.size, hsv_HW3.astype(np.uint8).tobytes()).convert("RGB")
    return Image.composite(painted, photo.image, Image.fromarray(np.rint(255 * subject_HW).astype(np.uint8)))


def _ramp(values_HW: Floats, zero: float, one: float) -> Floats:
    """Map the value `zero` to 0 and the value `one` to 1, linearly, and clip the result to that range."""
    return np.asarray(np.clip((values_HW - zero) / (one - zero), 0, 1), np.float32)


def _remove_colour(photo: Photo, convert: Callable[[Image.Image], Image.Image]) -> Image.Image | None:
    """Apply a monochrome filter to a photo, or return None if the photo has hardly any colour."""
    return convert(photo.image) if np.ptp(np.asarray(photo.image), axis=2).mean() > 20 else None


def _change_exposure(photo: Photo, stops: float) -> Image.Image | None:
    """Change a photo's exposure, or return None if it is too dark or too bright for that to be visible."""
    before_HW3 = np.asarray(photo.image, np.float32)
    after_HW3 = expose(before_HW3, stops)
    is_visible = np.abs(after_HW3 - before_HW3).mean() > 20
    return Image.fromarray(np.rint(after_HW3).astype(np.uint8)) if is_visible else None


def _recolouring(colour: str) -> _Operation:
    starts = ("Make the {whole}", "Turn the {whole}", "Paint the {part}", "Change the {whole} to")
    return _Operation(partial(_recolour, hue=_HUES[colour]), tuple(f"{one} {colour}" for one in starts))


_OPERATIONS = (
    _recolouring("blue"),
    _Operation(
        partial(_remove_colour, convert=grayscale),
        ("Make it black and white", "Turn the photo black and white", "Convert the image to black and white"),
    ),
    _recolouring("red"),
    _Operation(
        partial(_change_exposure, stops=-2.2),
        ("Make it darker", "Make the photo darker", "Darken the image"),
    ),
    _recolouring("yellow"),
    _Operation(
        partial(_remove_colour, convert=sepia),
        ("Make it sepia", "Give the photo a sepia tone", "Turn the image into an old sepia photo"),
    ),
    _recolouring("purple"),
    _Operation(
        partial(_change_exposure, stops=2.0),
        ("Make it brighter", "Make the photo brighter", "Brighten the image"),
    ),
)
