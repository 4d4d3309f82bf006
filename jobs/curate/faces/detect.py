"""Detect the faces to blur. Unlike the tokenizer's face detection, this prefers false alarms to misses."""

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
"""A face's bounding box: left, top, width and height, in pixels."""

Detector = Callable[[Image.Image], list[Box]]

_SIDES = (5120, 1280, 320)
"""The longer sides of the downscaled copies that YuNet searches. It was trained on faces of 10 to 300 px."""

_TILE, _OVERLAP = 1280, 160
"""The size and overlap, in pixels, of the tiles in which large copies are searched.

The tiles find the faces that are too small in the next smaller copy.
"""

_CASCADE_SIDE, _CASCADE_FACE = 1024, 30
"""The longer side of the copy that the Haar cascades search, and the size of a small face in that copy.

Faces below this size, in pixels, are also searched for in the full-size image.
"""

_SAME_FACE = 0.8
"""The fraction of a box that a larger box must cover for the smaller box to be dropped.

The margin of the larger box's blur hides the rest.
"""


def detector(settings: FaceBlur) -> Detector:
    """Load the face detector, and return a deterministic function from an RGB image to its face boxes.

    Raises:
        UserError: the model is missing, or is not YuNet.
    """
    import cv2  # Imported late, because stages that write only text import this module too.
    from cv2.data import haarcascades

    if settings.model is None:
        files = (f"{haarcascades}haarcascade_{name}.xml" for name in ("frontalface_alt2", "profileface"))
        frontal, profile = map(cv2.CascadeClassifier, files)
        return partial(_detect_with_cascades, frontal, profile)
    where = "curation.blur_faces.model"
    try:
        network = cv2.FaceDetectorYN.create(
            str(local_file(settings.model)), "", (32, 32), settings.min_confidence
        )
        _detect_with_yunet(network, Image.new("RGB", (32, 32)))
    except UnavailableError as error:
        raise UserError(error.what, where, error.fix) from error
    except cv2.error as error:
        raise UserError(
            "OpenCV cannot run it as YuNet", where, "Set it to a YuNet ONNX file, or to null"
        ) from error
    return partial(_detect_with_yunet, network)


def _detect_with_yunet(network: Any, image: Image.Image) -> list[Box]:
    """Detect faces with YuNet, searching the image at several scales and in overlapping tiles."""
    found: list[Box] = []
    for side in dict.fromkeys(min(side, max(image.size)) for side in (max(image.size), *_SIDES)):
        copy, scale = _downscale(image, side)
        for x, y in product(*(range(0, max(1, one - _OVERLAP), _TILE - _OVERLAP) for one in copy.size)):
            # Pad to at least 64 pixels, because a thin image would have no pixels left in the network's last
            # layers.
            width, height = (min(_TILE, max(64, left)) for left in (copy.width - x, copy.height - y))
            network.setInputSize((width, height))
            faces = network.detect(np.asarray(copy.crop((x, y, x + width, y + height)))[..., ::-1].copy())[1]
            found += _scale_boxes(() if faces is None else faces[:, :4] + (x, y, 0, 0), scale)
    return _remove_covered_boxes(found)


def _detect_with_cascades(frontal: Any, profile: Any, image: Image.Image) -> list[Box]:
    """Detect frontal and profile faces with OpenCV's Haar cascades."""

    def search(copy: Image.Image, largest: int = 0) -> list[Any]:
        grey_hw, size = np.asarray(copy), (largest, largest)
        # The cascade detects profiles that face one way, so search the mirrored image too.
        mirrored = profile.detectMultiScale(grey_hw[:, ::-1].copy(), minNeighbors=5, maxSize=size)
        return [
            *frontal.detectMultiScale(grey_hw, minNeighbors=4, maxSize=size),
            *profile.detectMultiScale(grey_hw, minNeighbors=5, maxSize=size),
            *((copy.width - x - width, y, width, height) for x, y, width, height in mirrored),
        ]

    grey = image.convert("L")
    copy, scale = _downscale(grey, _CASCADE_SIDE)
    small = search(grey, round(_CASCADE_FACE * scale)) if scale > 1 else []
    return _remove_covered_boxes([*_scale_boxes(search(copy), scale), *_scale_boxes(small, 1)])


def _downscale(image: Image.Image, side: int) -> tuple[Image.Image, float]:
    """Return a copy downscaled to at most `side` pixels a side, and the factor by which it was reduced."""
    scale = max(1.0, max(image.size) / side)
    width, height = (max(1, round(one / scale)) for one in image.size)
    return image.resize((width, height), Image.Resampling.BILINEAR), scale


def _scale_boxes(boxes: Any, scale: float) -> Iterator[Box]:
    for box in boxes:
        x, y, width, height = (float(one) * scale for one in box)
        if width > 0 and height > 0:
            yield x, y, width, height


def _remove_covered_boxes(boxes: list[Box]) -> list[Box]:
    """Remove the boxes that a larger box mostly covers, and return the rest, largest first."""
    kept: list[Box] = []
    for box in sorted(boxes, key=lambda box: (-box[2] * box[3], box)):
        if all(_overlap(box, other) < _SAME_FACE * box[2] * box[3] for other in kept):
            kept.append(box)
    return kept


def _overlap(a: Box, b: Box) -> float:
    width, height = (min(a[n] + a[n + 2], b[n] + b[n + 2]) - max(a[n], b[n]) for n in (0, 1))
    return max(0.0, width) * max(0.0, height)
