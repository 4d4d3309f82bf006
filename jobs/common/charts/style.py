"""Define the colours, fonts and axis style of all charts, and encode them as small images.

matplotlib is imported on first use, because a job's workers import this package but draw no charts.
"""

from __future__ import annotations

import functools
import math
import warnings
from pathlib import Path
from typing import TYPE_CHECKING, Any

import numpy as np
from PIL import Image, ImageFont

from nextscale.model.images.encoding import encode_image

if TYPE_CHECKING:
    from matplotlib.axes import Axes
    from matplotlib.figure import Figure

PAPER = "#ffffff"
INK = "#1f2933"
MUTED = "#6b7280"
LINES = "#e2e6eb"
BLUE = "#3568a8"
ORANGE = "#e08a2c"
GREEN = "#2e8b62"
RED = "#c8473f"

MAX_BYTES = 112_000
"""The size limit of a preview image in bytes, so that it can be stored with each output and shown in Dagster.
"""

_QUALITY, _WEBP_SIDE = 85, 16383
"""The WebP quality at which text stays sharp, and the longest side that WebP supports, in pixels."""

_DPI = 100


def font(size: int, text: str = "") -> ImageFont.FreeTypeFont:
    """Return a font of `size` pixels that covers as many characters of `text` as possible.

    matplotlib's own font is preferred, but it lacks Chinese, Japanese and Korean, for example. Characters
    that no installed font has appear as boxes.
    """
    return _load_font(_find_font_file(frozenset(text)), size)


@functools.cache
def _load_font(file: str, size: int) -> ImageFont.FreeTypeFont:
    return ImageFont.truetype(file, size)


@functools.lru_cache(maxsize=1024)
def _find_font_file(letters: frozenset[str]) -> str:
    """Return the file of the font that covers the most of these characters, preferring matplotlib's own."""
    import matplotlib

    own = str(Path(matplotlib.get_data_path()) / "fonts" / "ttf" / "DejaVuSans.ttf")
    codes = {ord(letter) for letter in letters if not letter.isspace()}
    if codes <= _code_points(own):
        return own
    return max([own, *_installed_fonts()], key=lambda file: len(codes & _code_points(file)))


@functools.cache
def _installed_fonts() -> list[str]:
    from matplotlib.font_manager import findSystemFonts

    return sorted(findSystemFonts())


@functools.cache
def _code_points(file: str) -> frozenset[int]:
    """Return the code points that a font can render, or none if it is unusable, like a colour bitmap font."""
    from matplotlib.ft2font import FT2Font

    try:
        _load_font(file, 12)
        return frozenset(FT2Font(file).get_charmap())
    except OSError, RuntimeError:
        return frozenset()


def encode_picture(image: Image.Image) -> bytes:
    """Encode an image as PNG or WebP within `MAX_BYTES`, scaling it down if necessary.

    The palette is never reduced, because people judge images by their colours.
    """
    data = compress(image)
    if len(data) <= MAX_BYTES:
        return data
    scale = 0.95 * math.sqrt(MAX_BYTES / len(data))
    smaller = (int(image.width * scale), int(image.height * scale))
    return encode_picture(image.resize(smaller, Image.Resampling.LANCZOS))


def encode_figure(figure: Figure) -> bytes:
    """Render a matplotlib figure, and encode it as PNG or WebP within `MAX_BYTES`."""
    from matplotlib.backends.backend_agg import FigureCanvasAgg

    canvas: Any = FigureCanvasAgg(figure)
    with warnings.catch_warnings():
        # Characters that the font lacks appear as boxes, which is acceptable.
        warnings.filterwarnings("ignore", "Glyph")
        canvas.draw()
    return encode_picture(Image.fromarray(np.asarray(canvas.buffer_rgba())).convert("RGB"))


def new_figure(width: float, height: float) -> Figure:
    """Create an empty matplotlib figure of this size in inches, without using pyplot's global state."""
    from matplotlib.figure import Figure
    from matplotlib.layout_engine import ConstrainedLayoutEngine

    margins = ConstrainedLayoutEngine(w_pad=0.12, h_pad=0.1)
    return Figure(figsize=(width, height), dpi=_DPI, facecolor=PAPER, layout=margins)


def dress(axes: Axes, title: str) -> None:
    """Apply the common style to matplotlib axes: a title on the left, subtle lines and no box.

    Titles and names come from data and may contain dollar signs, which matplotlib must not parse as maths.
    """
    axes.set_title(title, loc="left", fontsize=12, fontweight="bold", color=INK, pad=10, parse_math=False)
    axes.spines[["top", "right"]].set_visible(False)
    axes.spines[["left", "bottom"]].set_color(LINES)
    axes.tick_params(colors=MUTED, labelsize=9, length=0)
    axes.xaxis.label.set_color(MUTED)
    axes.yaxis.label.set_color(MUTED)
    axes.set_axisbelow(True)


def compress(image: Image.Image) -> bytes:
    """Encode an image as PNG, or as WebP if the PNG would exceed `MAX_BYTES`, as it does for photos."""
    data = encode_png(image)
    if len(data) <= MAX_BYTES or max(image.size) > _WEBP_SIDE:
        return data
    return encode_image(image, "WEBP", quality=_QUALITY)


def encode_png(image: Image.Image) -> bytes:
    """Encode an image as PNG, without a size limit."""
    return encode_image(image, "PNG", compress_level=6)
