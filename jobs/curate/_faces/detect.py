"""Finds faces to blur. Unlike the tokenizer's search, it prefers a false alarm to a missed face."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import numpy as np
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.jobs.curate._faces.settings import FaceBlur
from nextscale.model._hub import UnavailableError, local_file

Box = tuple[float, float, float, float]
"""Left, top, width and height, in pixels."""

Detector = Callable[[Image.Image], list[Box]]

_SIDES = (1280, 320)
"""Longer sides of the copies that are searched: YuNet was trained on faces of about 10 to 300 pixels."""

_CASCADE_SIDE = 1024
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
    for side in dict.fromkeys(min(side, max(image.size)) for side in _SIDES):
        copy, scale = _within(image, side)
        # On a canvas, because the network's last layers have no pixel left of a thin image.
        canvas = copy.crop((0, 0, max(64, copy.width), max(64, copy.height)))
        network.setInputSize(canvas.size)
        faces = network.detect(np.asarray(canvas)[..., ::-1].copy())[1]
        found += _scaled(() if faces is None else faces[:, :4], scale)
    return _distinct(found)


def _by_cascades(frontal: Any, profile: Any, image: Image.Image) -> list[Box]:
    copy, scale = _within(image.convert("L"), _CASCADE_SIDE)
    grey_hw = np.asarray(copy)
    # The cascade knows one profile; the other is in the mirrored image.
    mirrored = profile.detectMultiScale(grey_hw[:, ::-1].copy(), minNeighbors=5)
    found = [
        *frontal.detectMultiScale(grey_hw, minNeighbors=4),
        *profile.detectMultiScale(grey_hw, minNeighbors=5),
        *((copy.width - x - width, y, width, height) for x, y, width, height in mirrored),
    ]
    return _distinct(list(_scaled(found, scale)))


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
