"""Compute an 80-byte signature by which resized, recompressed and mirrored copies of an image are recognised.

Token files store a signature for every image of every family, and packs keep those of their training data. It
is therefore a fifteenth of the size of the one by which curation rejects duplicates. Its first 32 bytes are a
hash, with a bit for each of the 16x16 lowest frequencies of the luminance. A bit says whether the magnitude
is above a median, so mirroring changes no bit. The other 48 bytes are the colours of 4x4 cells.

Signatures are stored, so their computation must never change.

Shapes: S the 32 cells along a side, F the 16 frequencies, G groups of K frequencies, P pairs of images,
B the bytes of a signature.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
from PIL import Image

Bytes = npt.NDArray[np.uint8]

SIZE = 80

MAX_COARSE_DISTANCE = 12
"""The number of bits in which the first 8 bytes of copies may differ. These cover the lowest frequencies."""

_HASH_BYTES = 32

_MAX_DIFFERING_BITS = 0.16
"""The number of bits in which the hashes of copies may differ, as a fraction of the bits that both have set.

For photos, that is 41 bits. Unrelated photos differ in about 128.
"""

_MAX_COLOUR_DIFFERENCE = 12
_MIN_BITS = 16

# Integers give the same bits on every machine.
_DCT_FS = np.rint(256 * np.cos(np.pi / 32 * np.outer(np.arange(16), np.arange(32) + 0.5))).astype(np.int64)
# The magnitudes of natural images fall with the frequency.
_WEIGHTS_FF = np.rint(16 * np.hypot(*np.mgrid[:16, :16])).astype(np.int64)
_ORDER = np.arange(256).reshape(2, 4, 2, 2, 4, 2).transpose(0, 3, 2, 5, 1, 4).ravel()
"""The frequencies in groups of 16, by their quadrant and then by whether they are odd along each axis.

Each group has its own median. A symmetric image lacks the odd frequencies, so with one median, all product
photos would have the same bits.
"""
_NOISE = 20 * 16 * 256**2 * 16
"""The weighted magnitude below which a frequency counts as absent: 20 in an orthonormal transform."""


def sign_image(image: Image.Image) -> bytes | None:
    """Return the signature of an RGB image, or None if the image is too plain to be recognised."""
    cells = image.resize((32, 32), Image.Resampling.BOX)
    return sign_cells(np.asarray(cells.convert("L")), np.asarray(cells.reduce(4)))


def sign_cells(luminance_SS: Bytes, colours_883: Bytes) -> bytes | None:
    """Return the signature of an image from its luminance in 32x32 cells and its colours in 8x8 cells."""
    magnitudes_FF = np.abs(_DCT_FS @ luminance_SS @ _DCT_FS.T) * _WEIGHTS_FF
    groups_GK = magnitudes_FF.ravel()[_ORDER].reshape(-1, 16)
    medians_G1 = np.sort(groups_GK)[:, 7:8]
    bits = (groups_GK > np.maximum(medians_G1, max(medians_G1.max() // 8, _NOISE))).ravel()
    if bits.sum() < _MIN_BITS:
        return None
    colours = colours_883.reshape(4, 2, 4, 2, 3).sum((1, 3)) // 4
    return bytes(np.packbits(bits)) + bytes(colours.astype(np.uint8))


def are_copies(ones_PB: Bytes, others_PB: Bytes) -> npt.NDArray[np.bool_]:
    """Return for each pair of signatures whether its two images are copies of each other."""
    one, other = (signatures[:, :_HASH_BYTES] for signatures in (ones_PB, others_PB))
    differing_P, set_P = (np.bitwise_count(bits).sum(1) for bits in (one ^ other, np.hstack([one, other])))
    one, other = (signatures[:, _HASH_BYTES:].reshape(-1, 4, 4, 3) for signatures in (ones_PB, others_PB))
    changes = (np.abs(one.astype(np.int16) - each).max((1, 2, 3)) for each in (other, other[:, :, ::-1]))
    is_alike_P = differing_P <= _MAX_DIFFERING_BITS * set_P
    return np.asarray(is_alike_P & (np.minimum(*changes) <= _MAX_COLOUR_DIFFERENCE))
