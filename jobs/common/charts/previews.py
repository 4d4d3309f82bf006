"""Load the images of a preview, so that one image which cannot be shown costs only its own cell."""

from __future__ import annotations

import logging
import sys
from collections.abc import Callable

from PIL import Image, ImageDraw

from nextscale.jobs.common.charts.style import LINES, MUTED, font
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.model.images.decoding import blame_image

_SIDE = 128

_LOG = logging.getLogger(__name__)


def _decode_any_size(data: bytes) -> Image.Image:
    return decode(data, sys.maxsize)


def load_preview(data: bytes, load: Callable[[bytes], Image.Image] = _decode_any_size) -> Image.Image:
    """Return a curated image for a sheet, or a grey tile that names the reason why it cannot be shown.

    Curation has accepted the image's size, so no pixel limit applies. Running out of memory or disk space
    still raises an error.

    Args:
        load: the function that decodes the bytes. It must not read storage, whose errors would be hidden.
    """
    try:
        with blame_image(data):
            return load(data)
    except DecodeError as error:
        _LOG.warning("an image is left out of a preview: %s (%s)", error.reason, error.detail)
        tile = Image.new("RGB", (_SIDE, _SIDE), LINES)
        ImageDraw.Draw(tile).text((8, 8), f"no preview:\n{error.reason}", MUTED, font(12))
        return tile
