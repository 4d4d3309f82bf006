"""Find clips that repeat the footage of other videos, even if they start and end at other times.

A clip's *signature* is a sequence of tiny grey images, each the mean of the frames in a quarter of a second,
stored as raw bytes. Clips that share the hash of any such image are slid along each other. They overlap if
the same changes happen at the same places, which tells a copy from another recording of a fixed camera.

Shapes: T time steps; Y, X cells of a signature; P cells, flattened.
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Sequence
from typing import Final

import cv2
import numpy as np
import numpy.typing as npt

Array = npt.NDArray[np.float32]

SIGNATURE: Final = "clip_signature"
"""The column with a clip's signature. It is stored only in the per-shard tables of video/scored."""
SIGNATURE_RATE: Final = 4
"""The number of images per second in a signature."""
SIGNATURE_SIDE: Final = 16

_HASH_SIDE = 6
"""The side of the block of lowest frequencies whose signs are an image's hash."""
_MAX_PER_HASH, _MAX_COMPARED = 32, 8
"""The limits on the clips that are remembered for a hash and compared with a clip. They bound the time."""
_MIN_STEPS = 5
_MIN_LOOK, _MIN_CHANGES = 0.95, 0.85
"""The minimum correlations of two overlapping stretches: of their mean images, and of their changes."""
_MIN_MOTION = 0.5
"""The standard deviation of the changes (0..255) below which a stretch has only noise."""
_MIN_COVERED = 0.5
"""The fraction of a clip that other videos must contain for the clip to be a copy."""


def find_copies(signatures: Sequence[bytes | None], videos: Sequence[str]) -> dict[int, int]:
    """Map each clip that earlier clips of other videos mostly contain to the clip that has most of it.

    Args:
        signatures: the clips' signatures, in order of preference. A clip without one is never a copy.
        videos: the checksum of each clip's video.
    """
    index = defaultdict[bytes, deque[int]](lambda: deque(maxlen=_MAX_PER_HASH))
    copies = {}
    for clip, signature in enumerate(signatures):
        images_TP = _decode(signature)
        hashes = sorted(set(map(_hash_image, images_TP)))
        votes = Counter(
            other for key in hashes for other in index.get(key, ()) if videos[other] != videos[clip]
        )
        overlaps = {
            other: _find_overlap(images_TP, _decode(signatures[other]))
            for other, _ in votes.most_common(_MAX_COMPARED)
        }
        if len(set().union(*overlaps.values())) > _MIN_COVERED * len(images_TP):
            copies[clip] = max(overlaps, key=lambda other: len(overlaps[other]))
        else:
            for key in hashes:
                index[key].append(clip)
    return copies


def _decode(signature: bytes | None) -> Array:
    """Return a signature's images [T, P], smoothed in time, because a copy's steps start at other moments."""
    images_TP = np.frombuffer(signature or b"", np.uint8).reshape(-1, SIGNATURE_SIDE**2).astype(np.float32)
    if not len(images_TP):
        return images_TP
    padded_TP = np.pad(images_TP, ((1, 1), (0, 0)), "edge")
    return np.asarray((padded_TP[:-2] + 2 * images_TP + padded_TP[2:]) / 4, np.float32)


def _hash_image(image_P: Array) -> bytes:
    waves_YX = cv2.dct(image_P.reshape(SIGNATURE_SIDE, SIGNATURE_SIDE))[:_HASH_SIDE, :_HASH_SIDE]
    return np.packbits(waves_YX > np.median(waves_YX)).tobytes()


def _find_overlap(clip_TP: Array, other_TP: Array) -> range:
    """Return the longest range of a clip's steps that equals a stretch of another clip. It may be empty."""
    best = range(0)
    for shift in range(_MIN_STEPS - len(clip_TP), len(other_TP) - _MIN_STEPS + 1):
        steps = range(max(0, -shift), min(len(clip_TP), len(other_TP) - shift))
        if len(steps) >= max(_MIN_STEPS, len(best) + 1):
            own_TP, others_TP = (
                clip_TP[steps.start : steps.stop],
                other_TP[steps.start + shift : steps.stop + shift],
            )
            best = steps if _are_equal(own_TP, others_TP) else best
    return best


def _are_equal(one_TP: Array, other_TP: Array) -> bool:
    """Return whether two stretches of equal length show the same image with the same changes."""
    one_P, other_P = one_TP.mean(axis=0), other_TP.mean(axis=0)
    if _correlate(one_P - one_P.mean(), other_P - other_P.mean()) < _MIN_LOOK:
        return False
    changes_TP = one_TP - one_P
    return bool(
        changes_TP.std() >= _MIN_MOTION and _correlate(changes_TP, other_TP - other_P) >= _MIN_CHANGES
    )


def _correlate(one: Array, other: Array) -> float:
    return float((one * other).sum() / np.sqrt((one**2).sum() * (other**2).sum() + 1e-6))
