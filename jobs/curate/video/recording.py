"""Record what the later stages need to know of every frame, while a video is decoded to find its scenes.

Decoding is the largest cost of curating a video, so the frames' sharpness and the video's signature are
measured in the same pass.

Shapes: H, W pixels; 3 is RGB; Y, X cells of a signature.
"""

from __future__ import annotations

import math
from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator

import cv2
import numpy as np

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.video.candidates import choose_candidates, measure_sharpness
from nextscale.jobs.curate.video.copies import SIGNATURE_RATE, SIGNATURE_SIDE
from nextscale.jobs.curate.video.cuts import SHORT_SIDE


class Recording:
    """The sharpness of each frame of a video, and the video's signature. An hour takes about 6 MB."""

    def __init__(self) -> None:
        self._times, self._sharpness = array("d"), array("d")
        self._steps: dict[int, bytes] = {}

    def watch(self, frames: Iterable[Frame]) -> Iterator[Frame]:
        """Measure each frame, and yield it at the size for cut detection."""
        step, total_YX, count = -1, np.zeros((SIGNATURE_SIDE, SIGNATURE_SIDE), np.int64), 0
        for frame in frames:
            self._times.append(frame.time)
            self._sharpness.append(measure_sharpness(frame.pixels_hw3))
            small = _reduce(frame)
            if step != (step := math.floor(frame.time * SIGNATURE_RATE)):
                total_YX, count = np.zeros_like(total_YX), 0
            grey_hw = cv2.cvtColor(small.pixels_hw3, cv2.COLOR_RGB2GRAY)
            total_YX += cv2.resize(grey_hw, total_YX.shape, interpolation=cv2.INTER_AREA)
            count += 1
            self._steps[step] = np.rint(total_YX / count).astype(np.uint8).tobytes()
            yield small

    def choose_candidates(self, start: float, end: float) -> list[float]:
        """Return the times of the candidate frames of the clip from `start` to `end` seconds."""
        frames = slice(bisect_left(self._times, start), bisect_left(self._times, end))
        return choose_candidates(self._times[frames], self._sharpness[frames])

    def cut_signature(self, start: float, end: float) -> bytes:
        """Return the signature of the clip from `start` to `end` seconds. See `copies.py` for its format."""
        images, image = [], b""
        for step in range(math.ceil(start * SIGNATURE_RATE), math.floor(end * SIGNATURE_RATE)):
            image = self._steps.get(step, image)  # A video with a low frame rate has steps without a frame.
            images.append(image)
        return b"".join(images)


def _reduce(frame: Frame) -> Frame:
    height, width = frame.pixels_hw3.shape[:2]
    scale = min(1.0, SHORT_SIDE / min(height, width))
    size = max(1, round(width * scale)), max(1, round(height * scale))
    return Frame(
        frame.time, np.asarray(cv2.resize(frame.pixels_hw3, size, interpolation=cv2.INTER_AREA), np.uint8)
    )
