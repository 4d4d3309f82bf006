"""Convert images to sRGB from the colour space that their files use.

Most files define their colour space with an ICC profile. If a file defines it in another way, such as by the
primaries in a PNG, this module builds an equivalent profile (ICC.1:2010). One library, Little CMS, can then
do all conversions.
"""

from __future__ import annotations

import io
import struct
from collections.abc import Sequence
from functools import lru_cache

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageCms

SRGB_CURVE = (2.4, 1 / 1.055, 0.055 / 1.055, 1 / 12.92, 0.04045)
"""The sRGB transfer curve (IEC 61966-2-1), as the parameters of an ICC parametric curve of type 3."""

SRGB_PRIMARIES = (0.3127, 0.3290, 0.64, 0.33, 0.30, 0.60, 0.15, 0.06)
"""The x and y chromaticities of sRGB's white point and of its red, green and blue primaries."""

ADOBE_RGB_PRIMARIES = (0.3127, 0.3290, 0.64, 0.33, 0.21, 0.71, 0.15, 0.06)
ADOBE_RGB_CURVE = (563 / 256,)

_MAX_INVISIBLE_CHANGE = 2
"""The largest change of an 8-bit colour value that counts as invisible.

A profile that changes no colour by more than this is treated as sRGB and is not applied. That is the case for
most profiles.
"""

_MODES = {"RGB ": "RGB", "GRAY": "L", "CMYK": "CMYK"}
"""The Pillow image mode for each ICC colour space signature."""

_D50 = (0.9642, 1.0, 0.8249)
_BRADFORD = np.array([[0.8951, 0.2664, -0.1614], [-0.7502, 1.7135, 0.0367], [0.0389, -0.0685, 1.0296]])


def to_srgb(picture: Image.Image, profile: bytes) -> Image.Image:
    """Convert an image from the colour space of an ICC profile to sRGB.

    Args:
        picture: an image in mode L, RGB or CMYK, with or without alpha. An image in any other mode is
            returned unchanged.
        profile: the image's ICC profile. A broken profile, or a profile for another image mode, is ignored.

    Returns:
        The same image if nothing was converted, otherwise a new image in mode RGB or RGBA.
    """
    mode, transform = _transform(profile)
    has_alpha = picture.mode in ("LA", "RGBA")
    own = picture.mode[:-1] if has_alpha else picture.mode
    if transform is None or (own != mode and (own, mode) != ("L", "RGB")):
        return picture
    converted = transform.apply(picture.convert(mode))
    if has_alpha:
        converted.putalpha(picture.getchannel("A"))
    return converted


def display_profile(primaries: Sequence[float], curve: Sequence[float]) -> bytes:
    """Build an ICC profile for a display with three primaries.

    Args:
        primaries: the x and y chromaticities of white, red, green and blue.
        curve: the transfer curve from stored values to linear light. It is either a single exponent, or five
            parameters as in `SRGB_CURVE`.

    Raises:
        ValueError: the primaries do not span a colour space.
    """
    text = b"RGB\0"
    kind = 0 if len(curve) == 1 else 3
    shape = b"para" + bytes(4) + struct.pack(">HH", kind, 0) + _encode_fixed_point(*curve)
    tags = {
        b"desc": b"desc" + bytes(4) + struct.pack(">I", len(text)) + text + bytes(78),
        b"cprt": b"text" + bytes(4) + b"none\0",
        b"wtpt": b"XYZ " + bytes(4) + _encode_fixed_point(*_D50),
    }
    for letter, light in zip((b"r", b"g", b"b"), _primaries_to_xyz(primaries).T.tolist(), strict=True):
        tags |= {letter + b"XYZ": b"XYZ " + bytes(4) + _encode_fixed_point(*light), letter + b"TRC": shape}
    table, body = struct.pack(">I", len(tags)), b""
    start = 128 + 4 + 12 * len(tags)
    for name, value in tags.items():
        table += name + struct.pack(">II", start + len(body), len(value))
        body += value + bytes(-len(value) % 4)
    head = struct.pack(">I4sI", start + len(body), bytes(4), 0x04200000) + b"mntrRGB XYZ "
    head += struct.pack(">6H", 2000, 1, 1, 0, 0, 0) + b"acsp" + bytes(28) + _encode_fixed_point(*_D50)
    return head.ljust(128, b"\0") + table + body


@lru_cache(maxsize=16)
def _transform(profile: bytes) -> tuple[str, ImageCms.ImageCmsTransform | None]:
    """Return the Pillow mode that an ICC profile applies to, and the transform from the profile to sRGB.

    The transform is None if the profile is broken, or if applying it would make no visible difference.
    """
    try:
        source = ImageCms.ImageCmsProfile(io.BytesIO(profile))
        mode = _MODES[source.profile.xcolor_space]
        transform = ImageCms.ImageCmsTransform(
            source,
            ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")),
            mode,
            "RGB",
            ImageCms.Intent.RELATIVE_COLORIMETRIC,
            flags=ImageCms.Flags.BLACKPOINTCOMPENSATION,
        )
        return mode, transform if _has_visible_effect(transform, mode) else None
    except Exception:  # Little CMS may raise any error on untrusted bytes.
        return "", None


def _has_visible_effect(transform: ImageCms.ImageCmsTransform, mode: str) -> bool:
    """Return whether a colour transform visibly changes any colour in a coarse grid of test colours."""
    steps = np.linspace(0, 255, 18).astype(np.uint8)
    lattice = np.stack(np.meshgrid(steps, steps, steps), -1).reshape(-1, len(steps), 3)
    colours = Image.fromarray(lattice).convert(mode)
    before, after = (np.asarray(image.convert("RGB"), int) for image in (colours, transform.apply(colours)))
    return bool(np.abs(before - after).max() > _MAX_INVISIBLE_CHANGE)


def _primaries_to_xyz(primaries: Sequence[float]) -> npt.NDArray[np.float64]:
    """Return a matrix whose columns are the XYZ values of red, green and blue, Bradford-adapted to D50."""
    xy = np.array(primaries, np.float64).reshape(4, 2)
    if not (xy > 0).all():
        raise ValueError("chromaticities must be positive")
    white, *lights = (np.array([x / y, 1, (1 - x - y) / y]) for x, y in xy)
    matrix = np.stack(lights, 1)
    try:
        matrix = matrix * np.linalg.solve(matrix, white)
    except np.linalg.LinAlgError as error:
        raise ValueError("the primaries lie on one line") from error
    scale = np.diag((_BRADFORD @ _D50) / (_BRADFORD @ white))
    return np.asarray(np.linalg.inv(_BRADFORD) @ scale @ _BRADFORD @ matrix, np.float64)


def _encode_fixed_point(*values: float) -> bytes:
    """Encode numbers in ICC's fixed-point format, s15Fixed16Number."""
    return struct.pack(f">{len(values)}i", *(round(value * 65536) for value in values))
