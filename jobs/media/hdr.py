"""Convert HDR videos, which many phones record by default, to sRGB. Taken as sRGB, they would be grey.

They store light with one of two curves, PQ or HLG (BT.2100). Both put the white of a page at 203 cd/m2
(BT.2408). That becomes the white of sRGB, but for a little room that is left for brighter things.

Legend: B G R steps of blue, green and red; 3 is RGB.
"""

from __future__ import annotations

from functools import lru_cache

import numpy as np
import numpy.typing as npt
from PIL import Image, ImageFilter

Light = npt.NDArray[np.float64]

PQ, HLG = 16, 18
"""The curves' numbers in ITU-T H.273, which FFmpeg uses, too."""

_WHITE, _PEAK = 203.0, 1000.0
"""In cd/m2. Brighter than the peak is white."""

_SHOULDER = 0.8
"""Up to this share of white, nothing is compressed."""

_STEPS = 65
"""Per colour, the most that Pillow takes."""

_LUMINANCE = np.array([0.2627, 0.6780, 0.0593])
_BT2020_TO_SRGB = np.array(
    [[1.6605, -0.5876, -0.0728], [-0.1246, 1.1329, -0.0083], [-0.0182, -0.1006, 1.1187]]
)


def to_srgb(pixels_hw3: npt.NDArray[np.uint8], curve: int) -> npt.NDArray[np.uint8]:
    """Convert RGB values of BT.2020 with one of the two curves."""
    return np.asarray(Image.fromarray(pixels_hw3).filter(_table(curve)), np.uint8)


@lru_cache
def _table(curve: int) -> ImageFilter.Color3DLUT:
    steps = np.linspace(0, 1, _STEPS)
    values_BGR3 = np.stack(np.meshgrid(steps, steps, steps, indexing="ij")[::-1], axis=-1)
    light_BGR3 = (_pq if curve == PQ else _hlg)(values_BGR3) / _WHITE @ _BT2020_TO_SRGB.T
    shown_BGR3 = _compressed(light_BGR3.clip(0))
    curved_BGR3 = np.where(
        shown_BGR3 <= 0.0031308, 12.92 * shown_BGR3, 1.055 * shown_BGR3 ** (1 / 2.4) - 0.055
    )
    return ImageFilter.Color3DLUT(_STEPS, curved_BGR3.ravel().tolist())


def _pq(values: Light) -> Light:
    """From stored values to cd/m2 (BT.2100, table 4)."""
    power = values ** (32 / 2523)
    return np.asarray(
        10_000 * ((power - 0.8359375).clip(0) / (18.8515625 - 18.6875 * power)) ** (8192 / 1305)
    )


def _hlg(values: Light) -> Light:
    """From stored values to cd/m2 on a display with the peak of 1000 (BT.2100, table 5)."""
    scene = np.where(
        values <= 0.5, values**2 / 3, (np.exp((values - 0.55991073) / 0.17883277) + 0.28466892) / 12
    )
    return np.asarray(_PEAK * (scene @ _LUMINANCE)[..., None] ** 0.2 * scene)


def _compressed(light: Light) -> Light:
    """Fit everything up to the peak below white, and keep the hues (Reinhard's extended curve)."""
    most = light.max(axis=-1, keepdims=True)
    above = (most - _SHOULDER).clip(0) / (1 - _SHOULDER)
    highest = (_PEAK / _WHITE - _SHOULDER) / (1 - _SHOULDER)
    new = _SHOULDER + (1 - _SHOULDER) * (above * (1 + above / highest**2) / (1 + above)).clip(0, 1)
    return np.asarray(np.where(most > _SHOULDER, light * new / most.clip(_SHOULDER), light))
