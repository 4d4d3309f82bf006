"""Convert HDR video frames to sRGB.

Many phones record HDR by default, and such frames look grey if they are read as sRGB. HDR videos encode light
with one of two transfer curves, PQ or HLG (BT.2100). Both put diffuse white, such as a sheet of paper, at 203
cd/m2 (BT.2408). That level is mapped to just below sRGB's white, which leaves some headroom for highlights.

Shapes: B, G and R are the lookup table's steps of blue, green and red; 3 is the RGB channels.
"""

from __future__ import annotations

from functools import lru_cache

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageFilter

Light = npt.NDArray[np.float64]

PQ, HLG = 16, 18
"""The codes of the two HDR transfer curves in ITU-T H.273, which FFmpeg also uses."""

_WHITE, _PEAK = 203.0, 1000.0
"""The luminances of diffuse white and of the peak, in cd/m2. Anything above the peak is clipped."""

_SHOULDER = 0.8
"""The fraction of diffuse white above which tone mapping compresses the brightness."""

_STEPS = 65
"""The size of the lookup table along each colour axis, which is the maximum that Pillow accepts."""

_LUMINANCE = np.array([0.2627, 0.6780, 0.0593])
_BT2020_TO_SRGB = np.array(
    [[1.6605, -0.5876, -0.0728], [-0.1246, 1.1329, -0.0083], [-0.0182, -0.1006, 1.1187]]
)


def to_srgb(pixels_hw3: npt.NDArray[np.uint8], curve: int) -> npt.NDArray[np.uint8]:
    """Tone-map BT.2020 RGB pixels to sRGB. `curve` is their transfer curve, `PQ` or `HLG`."""
    return np.asarray(Image.fromarray(pixels_hw3).filter(_table(curve)), np.uint8)


@lru_cache
def _table(curve: int) -> ImageFilter.Color3DLUT:
    steps = np.linspace(0, 1, _STEPS)
    values_BGR3 = np.stack(np.meshgrid(steps, steps, steps, indexing="ij")[::-1], axis=-1)
    light_BGR3 = (_pq if curve == PQ else _hlg)(values_BGR3) / _WHITE @ _BT2020_TO_SRGB.T
    shown_BGR3 = _compress_highlights(light_BGR3.clip(0))
    curved_BGR3 = np.where(
        shown_BGR3 <= 0.0031308, 12.92 * shown_BGR3, 1.055 * shown_BGR3 ** (1 / 2.4) - 0.055
    )
    return ImageFilter.Color3DLUT(_STEPS, curved_BGR3.ravel().tolist())


def _pq(values: Light) -> Light:
    """Convert PQ-encoded values to luminance in cd/m2 (BT.2100, table 4)."""
    power = values ** (32 / 2523)
    return np.asarray(
        10_000 * ((power - 0.8359375).clip(0) / (18.8515625 - 18.6875 * power)) ** (8192 / 1305)
    )


def _hlg(values: Light) -> Light:
    """Convert HLG-encoded values to cd/m2 on a display that peaks at 1000 cd/m2 (BT.2100, table 5)."""
    scene = np.where(
        values <= 0.5, values**2 / 3, (np.exp((values - 0.55991073) / 0.17883277) + 0.28466892) / 12
    )
    return np.asarray(_PEAK * (scene @ _LUMINANCE)[..., None] ** 0.2 * scene)


def _compress_highlights(light: Light) -> Light:
    """Compress highlights so that the peak maps to white, preserving hue (extended Reinhard curve)."""
    most = light.max(axis=-1, keepdims=True)
    above = (most - _SHOULDER).clip(0) / (1 - _SHOULDER)
    highest = (_PEAK / _WHITE - _SHOULDER) / (1 - _SHOULDER)
    new = _SHOULDER + (1 - _SHOULDER) * (above * (1 + above / highest**2) / (1 + above)).clip(0, 1)
    return np.asarray(np.where(most > _SHOULDER, light * new / most.clip(_SHOULDER), light))
