"""Decode untrusted picture bytes to upright 8-bit sRGB, or give the reason why not.

The size in the header is checked before any pixel is allocated, and only well-known formats are opened. Every
variant (CMYK, 16 bits, palette, alpha, EXIF rotation, other colour spaces) becomes plain sRGB. Other metadata
is not read, so damage there does not cost the picture.
Animated pictures (GIF, WebP, APNG, AVIF) are rejected: their first frame is often empty. For multi-page
TIFFs, HEICs and phone JPEGs with extra pictures (MPO), the picture is used that viewers show.
"""

from __future__ import annotations

import io
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import numpy as np
import numpy.typing as npt
import pi_heif
from PIL import AvifImagePlugin, ExifTags, Image, ImageOps, UnidentifiedImageError

from nextscale.infra.errors import one_line
from nextscale.infra.git_lfs import POINTER
from nextscale.jobs.media.colours import ADOBE_RGB_CURVE, ADOBE_RGB_PRIMARIES, display_profile, to_srgb
from nextscale.jobs.media.containers import _cicp_profile, take_apart
from nextscale.model.scales import ScaleSchedule

MAX_PIXELS = 100_000_000
"""Default limit on width times height; larger pictures are not decoded."""

FORMATS = ("PNG", "JPEG", "WEBP", "GIF", "BMP", "TIFF", "AVIF", "HEIF")

_MAGIC = (b"\x89PNG", b"\xff\xd8\xff", b"GIF8", b"BM", b"II*\0", b"MM\0*")

_BOXED = re.compile(rb".{4}ftyp(avi|he|mif1|msf1)", re.DOTALL)
"""How AVIF and HEIC files start."""

_FOREIGN = {
    "JPEG XL": rb"\xff\x0a|\0\0\0\x0cJXL ",
    "JPEG 2000": rb"\xff\x4f\xff\x51|\0\0\0\x0cjP  ",
}
"""Formats that are not decoded here, by the first bytes of their files."""

_TURNS = {
    2: Image.Transpose.FLIP_LEFT_RIGHT,
    3: Image.Transpose.ROTATE_180,
    4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE,
    6: Image.Transpose.ROTATE_270,
    7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}
"""What undoes each EXIF orientation; from 5 on, width and height are swapped."""

_DEPTHS = (8, 10, 12, 14, 16)
"""The numbers of bits that 16-bit samples may use."""

_MOVING = ("GIF", "WEBP", "PNG", "AVIF")

# `_decode` checks the header against the caller's limit, which may exceed Pillow's own.
Image.MAX_IMAGE_PIXELS = None
AvifImagePlugin.DEFAULT_MAX_THREADS = 1  # many workers decode in parallel
pi_heif.register_heif_opener(decode_threads=1, thumbnails=False, depth_images=False, aux_images=False)


MAX_ENLARGEMENT = 2.0
"""How much a picture may be enlarged for a model that learns to draw it; more would teach it to blur."""

_PLAIN = 4
"""How far, of 255, the corners of a plain background may differ; JPEG adds a little noise."""


class DecodeError(Exception):
    """An unusable picture: `reason` for the catalogue, `detail` for people."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail


def decode(data: bytes, max_pixels: int = MAX_PIXELS) -> Image.Image:
    """Decode a picture to upright sRGB, with transparency over white; over black if all else is white.

    Raises:
        DecodeError: with reason `empty_file`, `not_an_image`, `unsupported_format`, `too_many_pixels`,
            `animated`, `truncated`, `corrupt` or `unsupported_mode`.
    """
    with _decoding(data):
        return _to_rgb(_decode(data, max_pixels)[0])


def decode_reduced(data: bytes, side: int, max_pixels: int = MAX_PIXELS) -> tuple[Image.Image, int, int]:
    """Decode a picture at reduced size: every byte is read, but fewer pixels are produced.

    Returns:
        The picture as `decode` returns it, except that a JPEG comes at the smallest scale its encoding offers
        whose longer side is at least `side` pixels and whose shorter side is at least a quarter of that, as
        the last row and column of such a scale can lie beyond the picture; then the width and height of the
        full picture.
    """
    with _decoding(data):
        picture, width, height = _decode(data, max_pixels, side)
        return _to_rgb(picture), width, height


def decode_rgba(data: bytes, max_pixels: int = MAX_PIXELS) -> Image.Image:
    """Decode a picture to upright sRGB with its own transparency as alpha; see `decode`."""
    with _decoding(data):
        return _to_srgb(_decode(data, max_pixels)[0]).convert("RGBA")


def to_upright_rgba(image: Image.Image) -> Image.Image:
    """A copy of an opened image, as `decode_rgba` gives its file; of an animation, the current frame."""
    with _decoding(b""):
        copy = image.copy()
        if (orientation := _orientation(copy)) in _TURNS:
            copy = copy.transpose(_TURNS[orientation])
        return _to_srgb(copy).convert("RGBA")


def picture_format(data: bytes) -> str:
    """The file name extension for the bytes of a decodable picture, such as `jpg`; see `decode`."""
    with _decoding(data):
        name = (_read_header(data).format or "").lower()
    return {"jpeg": "jpg", "tiff": "tif", "heif": "heic"}.get(name, name)


def shorter_side(data: bytes) -> int:
    """The shorter side of an image in pixels, from its header alone; see `decode` for errors."""
    with _decoding(data):
        return min(_read_header(data).size)


def fit(image: Image.Image, width: int, height: int) -> Image.Image:
    """Scale a picture to cover width x height pixels and crop the centre (Lanczos)."""
    return ImageOps.fit(image, (width, height), Image.Resampling.LANCZOS)


def fit_to(image: Image.Image, schedule: ScaleSchedule) -> Image.Image:
    """An RGB image in the size of a schedule: cropped as by `fit`, or padded if the schedule allows it."""
    if schedule.pad and (colour := _background(image)):
        # A side that rounds to no pixel at all still gets one.
        scale = min(schedule.width / image.width, schedule.height / image.height)
        width, height = (max(1, round(side * scale)) for side in image.size)
        padded = Image.new("RGB", (schedule.width, schedule.height), colour)
        place = (schedule.width - width) // 2, (schedule.height - height) // 2
        padded.paste(image.resize((width, height), Image.Resampling.LANCZOS), place)
        return padded
    return fit(image, schedule.width, schedule.height)


def _background(image: Image.Image) -> tuple[int, ...] | None:
    """The colour that at least three corners have, if any."""
    corners = np.array([image.getpixel((x, y)) for x in (0, -1) for y in (0, -1)])
    median = np.median(corners, axis=0)
    is_plain = (np.abs(corners - median).max(axis=1) <= _PLAIN).sum() >= 3
    return tuple(map(int, median)) if is_plain else None


def require_size(image: Image.Image, width: int, height: int) -> None:
    """Refuse to draw a picture in a size that it does not have.

    Raises:
        DecodeError: `fit` would enlarge it more than `MAX_ENLARGEMENT` times.
    """
    times = max(width / image.width, height / image.height)
    if times > MAX_ENLARGEMENT:
        what = f"{image.width}x{image.height}, {times:.1f} times smaller than {width}x{height}"
        raise DecodeError("too_small", what)


@contextmanager
def _decoding(data: bytes) -> Iterator[None]:
    """Turn anything that Pillow raises on untrusted bytes into a DecodeError."""
    try:
        yield
    except (DecodeError, MemoryError):  # running out of memory says nothing about the file
        raise
    except UnidentifiedImageError as error:
        raise _unidentified(data) from error
    except Exception as error:
        raise _broken(data, error) from error


def _decode(data: bytes, max_pixels: int, side: int | None = None) -> tuple[Image.Image, int, int]:
    """Decode a picture upright, in the mode of its file; see `decode_reduced` for `side` and the sizes."""
    if not data:
        raise DecodeError("empty_file", "0 bytes")
    picture = _read_header(data)
    moving = picture.format in _MOVING and bool(getattr(picture, "is_animated", False))
    width, height = picture.size
    if width * height > max_pixels:
        raise DecodeError("too_many_pixels", f"{width}x{height} pixels, the limit is {max_pixels}")
    if moving:
        raise DecodeError("animated", f"{picture.format} with several frames")
    if picture.format == "HEIF" and (declared := _boxed_bytes(data)) > len(data):
        raise DecodeError(
            "truncated", f"{len(data)} of {declared} bytes"
        )  # libheif leaves missing tiles blank
    if side is not None:
        factor = max(1, min(max(width, height), 4 * min(width, height)) // side)
        picture.draft(None, (max(1, width // factor), max(1, height // factor)))
    is_deep = picture.mode in ("RGB", "RGBA") and ";16" in str(getattr(picture, "tile", ""))
    picture.load()
    if is_deep:
        _fill_range(picture, data)
    orientation = _orientation(picture)
    if orientation in _TURNS:  # Pillow's own function also writes EXIF, which may hold unwritable values
        picture = picture.transpose(_TURNS[orientation])
    return (picture, height, width) if orientation >= 5 else (picture, width, height)


def _fill_range(picture: Image.Image, data: bytes) -> None:
    """Pillow keeps the high byte of 16-bit colours, which is nearly black if they use fewer bits."""
    pixels_hwc = np.array(picture)
    if pixels_hwc[..., :3].max() >= 1 << (_DEPTHS[-2] - 8):
        return
    import cv2

    found = cv2.imdecode(np.frombuffer(take_apart(data).pixels, np.uint8), cv2.IMREAD_UNCHANGED)
    if found is not None and found.shape[:2] == pixels_hwc.shape[:2] and found.ndim == 3:
        pixels_hwc[..., :3] = _to_bytes(found[..., 2::-1])
        picture.paste(Image.fromarray(pixels_hwc))


def _to_bytes(samples: npt.NDArray[Any]) -> npt.NDArray[np.uint8]:
    """16-bit samples in 8 bits. Scanners and cameras store fewer bits in 16, without scaling them."""
    samples = samples.astype(np.int64).clip(0, 65535)
    was_bytes = not (samples % 257).any()  # a dark image that was converted from 8 bits
    bits = 16 if was_bytes else next(one for one in _DEPTHS if not samples.max() >> one)
    white = (1 << bits) - 1
    return np.asarray((samples * 255 + white // 2) // white, np.uint8)


def _read_header(data: bytes) -> Image.Image:
    """Open a picture without decoding it; only EXIF, profile and transparency in its `info` are useful."""
    pixels, exif, profile = take_apart(data)
    picture = Image.open(io.BytesIO(pixels), formats=FORMATS)
    picture.info.pop("xmp", None)
    if exif:
        picture.info["exif"] = exif
    if nclx := picture.info.get("nclx_profile"):  # how a HEIC states its colours if it has no ICC profile
        profile = _cicp_profile(nclx["color_primaries"], nclx["transfer_characteristics"])
    if profile:
        picture.info["icc_profile"] = profile
    return picture


def _unidentified(data: bytes) -> DecodeError:
    """Why Pillow recognised no format: a broken header, an unsupported format, or not a picture at all."""
    if data.startswith(_MAGIC) or _BOXED.match(data) or _webp_bytes(data):
        return _broken(data, OSError("the header cannot be read"))
    if data.startswith(POINTER):
        return DecodeError("not_an_image", "only a Git LFS pointer; download its content: git lfs pull")
    for name, beginning in _FOREIGN.items():
        if re.match(beginning, data, re.DOTALL):
            return DecodeError("unsupported_format", f"{name}, which is not one of {', '.join(FORMATS)}")
    return DecodeError("not_an_image", f"not one of {', '.join(FORMATS)}")


def _broken(data: bytes, error: Exception) -> DecodeError:
    """Distinguish a truncated file from a damaged one."""
    declared = _webp_bytes(data)
    if declared > len(data):
        return DecodeError("truncated", f"{len(data)} of {declared} bytes")
    cut_off = "truncated" in str(error) or isinstance(error, EOFError)
    return DecodeError("truncated" if cut_off else "corrupt", one_line(error))


def _webp_bytes(data: bytes) -> int:
    """The length that a WebP file declares; 0 for other files."""
    is_webp = data[:4] == b"RIFF" and data[8:12] == b"WEBP"
    return int.from_bytes(data[4:8], "little") + 8 if is_webp else 0


def _boxed_bytes(data: bytes) -> int:
    """The length that a HEIC file declares, up to its last box of pixels. Some phones append other data."""
    start = end = 0
    while start + 8 <= len(data) and data[start + 4 : start + 8].isalpha():
        size, name = int.from_bytes(data[start : start + 4], "big"), data[start + 4 : start + 8]
        if size == 1:
            size = int.from_bytes(data[start + 8 : start + 16], "big")
        if size < 8:  # 0 means up to the end of the file
            break
        start += size
        end = start if name == b"mdat" else end
    return end


def _orientation(picture: Image.Image) -> int:
    """The EXIF orientation, 1 to 8; 1 if it is missing or unreadable."""
    try:
        orientation = picture.getexif().get(ExifTags.Base.Orientation)
        return orientation if orientation in _TURNS else 1
    except Exception:
        return 1


def _to_rgb(picture: Image.Image) -> Image.Image:
    picture = _to_srgb(picture)
    if picture.mode in ("LA", "RGBA"):
        layer = picture.convert("RGBA")
        picture = _over(layer, "white")
        # A white logo would vanish.
        if np.asarray(picture).min() >= 255 - _PLAIN and layer.getchannel("A").getbbox():
            picture = _over(layer, "black")
    return picture if picture.mode == "RGB" else picture.convert("RGB")


def _over(layer: Image.Image, colour: str) -> Image.Image:
    return Image.alpha_composite(Image.new("RGBA", layer.size, colour), layer)


def _to_srgb(picture: Image.Image) -> Image.Image:
    """Convert a picture to sRGB in mode L, LA, RGB or RGBA, without metadata."""
    profile = _profile(picture)
    try:
        if picture.mode == "F":
            raise ValueError("floating-point samples have no known range")
        if picture.mode.startswith("I"):
            # 16-bit grey; Pillow's own conversion clips at 255 instead of scaling.
            picture = Image.fromarray(_to_bytes(np.asarray(picture)))
        elif picture.has_transparency_data:
            picture = picture.convert("LA" if picture.mode in ("1", "L", "LA") else "RGBA")
        elif picture.mode not in ("L", "RGB", "CMYK"):
            picture = picture.convert("L" if picture.mode == "1" else "RGB")
        picture = to_srgb(picture, profile)
        if picture.mode == "CMYK":
            picture = picture.convert("RGB")
    except ValueError as error:
        raise DecodeError("unsupported_mode", f"{picture.mode}: {one_line(error)}") from error
    picture.info = {}  # a saved copy must not be converted again
    return picture


def _profile(picture: Image.Image) -> bytes:
    """The ICC profile of a picture. For Adobe RGB, cameras write only a marker in the EXIF (DCF 2.0)."""
    if profile := picture.info.get("icc_profile"):
        return bytes(profile)
    try:
        is_adobe_rgb = picture.getexif().get_ifd(ExifTags.IFD.Interop).get(1) == "R03"
    except Exception:
        return b""
    return display_profile(ADOBE_RGB_PRIMARIES, ADOBE_RGB_CURVE) if is_adobe_rgb else b""
