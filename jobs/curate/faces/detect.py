"""Finds faces to blur. Unlike the tokenizer's search, it prefers a false alarm to a missed face."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from itertools import product
from typing import Any

import numpy as np
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.model.hub import UnavailableError, local_file

Box = tuple[float, float, float, float]
"""Left, top, width and height, in pixels."""

Detector = Callable[[Image.Image], list[Box]]

_SIDES = (5120, 1280, 320)
"""Longer sides of the smaller copies that are searched: YuNet was trained on faces of 10 to 300 pixels."""

_TILE, _OVERLAP = 1280, 160
"""Larger copies are searched in tiles, for faces that the next copy is too small for."""

_CASCADE_SIDE, _CASCADE_FACE = 1024, 30
"""Cascades search a copy of this size; and the image itself for faces that have fewer pixels there."""

_SAME_FACE = 0.8
"""A box of which a larger one covers this share is left out: the margin of that one's blur hides the rest."""


def detector(settings: FaceBlur) -> Detector:
    """A function from an RGB image to its faces, which depends on nothing else.

    Raises:
        UserError: the model is missing, or is not YuNet.
    """
    import cv2  # late: stages that write texts import this module, too
    from cv2.data import haarcascades

    if settings.model is None:
        files = (f"{haarcascades}haarcascade_{name}.xml" for name in ("frontalface_alt2", "profileface"))
        frontal, profile = map(cv2.CascadeClassifier, files)
        return partial(_by_cascades, frontal, profile)
    where = "curation.blur_faces.model"
    try:
        network = cv2.FaceDetectorYN.create(
            str(local_file(settings.model)), "", (32, 32), settings.min_confidence
        )
        _by_yunet(network, Image.new("RGB", (32, 32)))
    except UnavailableError as error:
        raise UserError(error.what, where, error.fix) from error
    except cv2.error as error:
        raise UserError(
            "OpenCV cannot run it as YuNet", where, "Set it to a YuNet ONNX file, or to null"
        ) from error
    return partial(_by_yunet, network)


def _by_yunet(network: Any, image: Image.Image) -> list[Box]:
    found: list[Box] = []
    for side in dict.fromkeys(min(side, max(image.size)) for side in (max(image.size), *_SIDES)):
        copy, scale = _within(image, side)
        for x, y in product(*(range(0, max(1, one - _OVERLAP), _TILE - _OVERLAP) for one in copy.size)):
            # On a canvas, because the network's last layers have no pixel left of a thin image.
            width, height = (min(_TILE, max(64, left)) for left in (copy.width - x, copy.height - y))
            network.setInputSize((width, height))
            faces = network.detect(np.asarray(copy.crop((x, y, x + width, y + height)))[..., ::-1].copy())[1]
            found += _scaled(() if faces is None else faces[:, :4] + (x, y, 0, 0), scale)
    return _distinct(found)


def _by_cascades(frontal: Any, profile: Any, image: Image.Image) -> list[Box]:
    def search(copy: Image.Image, largest: int = 0) -> list[Any]:
        grey_hw, size = np.asarray(copy), (largest, largest)
        # The cascade knows one profile; the other is in the mirrored image.
        mirrored = profile.detectMultiScale(grey_hw[:, ::-1].copy(), minNeighbors=5, maxSize=size)
        return [
            *frontal.detectMultiScale(grey_hw, minNeighbors=4, maxSize=size),
            *profile.detectMultiScale(grey_hw, minNeighbors=5, maxSize=size),
            *((copy.width - x - width, y, width, height) for x, y, width, height in mirrored),
        ]

    grey = image.convert("L")
    copy, scale = _within(grey, _CASCADE_SIDE)
    small = search(grey, round(_CASCADE_FACE * scale)) if scale > 1 else []
    return _distinct([*_scaled(search(copy), scale), *_scaled(small, 1)])


def _within(image: Image.Image, side: int) -> tuple[Image.Image, float]:
    """A copy with at most `side` pixels a side, and how many times larger the image is."""
    scale = max(1.0, max(image.size) / side)
    width, height = (max(1, round(one / scale)) for one in image.size)
    return image.resize((width, height), Image.Resampling.BILINEAR), scale


def _scaled(boxes: Any, scale: float) -> Iterator[Box]:
    for box in boxes:
        x, y, width, height = (float(one) * scale for one in box)
        if width > 0 and height > 0:
            yield x, y, width, height


def _distinct(boxes: list[Box]) -> list[Box]:
    """The largest box of each face, in a fixed order."""
    kept: list[Box] = []
    for box in sorted(boxes, key=lambda box: (-box[2] * box[3], box)):
        if all(_overlap(box, other) < _SAME_FACE * box[2] * box[3] for other in kept):
            kept.append(box)
    return kept


def _overlap(a: Box, b: Box) -> float:
    width, height = (min(a[n] + a[n + 2], b[n] + b[n + 2]) - max(a[n], b[n]) for n in (0, 1))
    return max(0.0, width) * max(0.0, height)
