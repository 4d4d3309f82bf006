"""Decode untrusted image bytes to upright 8-bit sRGB, or raise an error that says why they are unusable.

The size in the header is checked before any pixel is allocated, and only well-known formats are opened. Every
variant (CMYK, 16 bits, palette, alpha, EXIF rotation, other colour spaces) becomes plain sRGB. Other metadata
is not read, so an image with damaged metadata still decodes.

Animated images (GIF, WebP, APNG, AVIF) are rejected, because their first frame is often empty. Multi-page
TIFFs, HEICs and phone JPEGs with extra images (MPO) give the image that viewers show. A decoded image
holds only pixels, and no reference to its file.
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
from PIL import AvifImagePlugin, ExifTags, Image, ImageFile, UnidentifiedImageError

from nextscale.infra.errors import one_line
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.infra.files.git_lfs import POINTER
from nextscale.infra.hardware.out_of_memory import is_out_of_memory
from nextscale.model.images.colours import ADOBE_RGB_CURVE, ADOBE_RGB_PRIMARIES, display_profile, to_srgb
from nextscale.model.images.containers import _cicp_profile, take_apart

MAX_PIXELS = 100_000_000
"""The default limit on an image's width times height. Larger images are not decoded."""


FORMATS = ("PNG", "JPEG", "WEBP", "GIF", "BMP", "TIFF", "AVIF", "HEIF")


_MAGIC = (b"\x89PNG", b"\xff\xd8\xff", b"GIF8", b"BM", b"II*\0", b"MM\0*")


_BOXED = re.compile(rb".{4}ftyp(avi|he|mif1|msf1)", re.DOTALL)
"""The pattern of the first bytes of AVIF and HEIC files."""


_UNSUPPORTED_MAGIC = {
    "JPEG XL": rb"\xff\x0a|\0\0\0\x0cJXL ",
    "JPEG 2000": rb"\xff\x4f\xff\x51|\0\0\0\x0cjP  ",
    "camera RAW": rb"FUJIFILMCCD-RAW|IIR[OS]|MMOR|IIU\0|FOVb|.{4}ftypcrx |II.{4}HEAPCCDR",
}
"""The patterns of the first bytes of image formats that are recognised but not supported."""


_EXIF_TRANSPOSITIONS = {
    2: Image.Transpose.FLIP_LEFT_RIGHT,
    3: Image.Transpose.ROTATE_180,
    4: Image.Transpose.FLIP_TOP_BOTTOM,
    5: Image.Transpose.TRANSPOSE,
    6: Image.Transpose.ROTATE_270,
    7: Image.Transpose.TRANSVERSE,
    8: Image.Transpose.ROTATE_90,
}
"""The transposition that makes an image upright, for each EXIF orientation.

Orientations 5 to 8 swap the width and the height.
"""


_DEPTHS = (8, 10, 12, 14, 16)
"""The bit depths that may be stored in 16-bit samples."""


_ANIMATED_FORMATS = ("GIF", "WEBP", "PNG", "AVIF")


LARGE_PIXELS = 2_000_000
"""The number of pixels above which `decode_covering` may reduce a JPEG."""

# `decode_upright` checks the header against the caller's limit, which may exceed Pillow's own.
Image.MAX_IMAGE_PIXELS = None
AvifImagePlugin.DEFAULT_MAX_THREADS = 1  # many workers decode in parallel
pi_heif.register_heif_opener(decode_threads=1, thumbnails=False, depth_images=False, aux_images=False)


class DecodeError(Exception):
    """The error for an image or video that cannot be used.

    `reason` is a short code for the catalogue, and `detail` is an explanation for the user.
    """

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail


def decode_rgba(data: bytes, max_pixels: int = MAX_PIXELS) -> Image.Image:
    """Decode image bytes to upright sRGB in mode RGBA, keeping transparency. Errors are as in `decode`."""
    with blame_image(data):
        return convert_to_srgb(decode_upright(data, max_pixels)[0]).convert("RGBA")


def to_upright_rgba(image: Image.Image) -> Image.Image:
    """Return an upright sRGB copy of an open image in mode RGBA. An animation gives its current frame."""
    with blame_image(b""):
        copy = image.copy()
        if (orientation := _orientation(copy)) in _EXIF_TRANSPOSITIONS:
            copy = copy.transpose(_EXIF_TRANSPOSITIONS[orientation])
        return convert_to_srgb(copy).convert("RGBA")


@contextmanager
def blame_image(data: bytes) -> Iterator[None]:
    """Convert any error from decoding, resizing or encoding the untrusted image `data` into a `DecodeError`.

    Running out of memory or disk space says nothing about the image, so those errors are passed on.
    """
    try:
        yield
    except DecodeError:
        raise
    except UnidentifiedImageError as error:
        raise _explain_unidentified(data) from error
    except Exception as error:
        if is_out_of_memory(error):
            raise
        raise_if_disk_full(error)
        raise _explain_damage(data, error) from error


def decode_upright(
    data: bytes, max_pixels: int, side: int | None = None, covered: int | None = None
) -> tuple[Image.Image, int, int]:
    """Decode an image and turn it upright, keeping the colour mode of its file.

    Return the image with its full width and height. See `decode_reduced` for `side`.
    `covered` is the `side` of `decode_covering`.
    """
    if not data:
        raise DecodeError("empty_file", "0 bytes")
    picture = read_header(data)
    moving = picture.format in _ANIMATED_FORMATS and bool(getattr(picture, "is_animated", False))
    width, height = picture.size
    if width * height > max_pixels:
        raise DecodeError("too_many_pixels", f"{width}x{height} pixels, the limit is {max_pixels}")
    if moving:
        raise DecodeError("animated", f"{picture.format} with several frames")
    if picture.format == "HEIF" and (declared := _boxed_bytes(data)) > len(data):
        raise DecodeError(
            "truncated", f"{len(data)} of {declared} bytes"
        )  # libheif would leave the missing tiles blank.
    if side is not None:
        factor = max(1, min(max(width, height), 4 * min(width, height)) // side)
        picture.draft(None, (max(1, width // factor), max(1, height // factor)))
    elif covered is not None and width * height > LARGE_PIXELS:
        picture.draft(None, (covered, covered))
    is_deep = picture.mode in ("RGB", "RGBA") and ";16" in str(getattr(picture, "tile", ""))
    picture.load()
    if is_deep:
        _fill_range(picture, data)
    orientation = _orientation(picture)
    # Pillow's `exif_transpose` also rewrites the EXIF block, which may hold values that cannot be written.
    if orientation in _EXIF_TRANSPOSITIONS:
        picture = picture.transpose(_EXIF_TRANSPOSITIONS[orientation])
    return (picture, height, width) if orientation >= 5 else (picture, width, height)


def _fill_range(picture: Image.Image, data: bytes) -> None:
    """Rescale, in place, a 16-bit colour image whose samples use fewer than 16 bits.

    Pillow keeps only the high byte of each sample, so such an image would be nearly black.
    """
    pixels_hwc = np.array(picture)
    if pixels_hwc[..., :3].max() >= 1 << (_DEPTHS[-2] - 8):
        return
    import cv2

    found = cv2.imdecode(np.frombuffer(take_apart(data).pixels, np.uint8), cv2.IMREAD_UNCHANGED)
    if found is not None and found.shape[:2] == pixels_hwc.shape[:2] and found.ndim == 3:
        pixels_hwc[..., :3] = _to_bytes(found[..., 2::-1])
        picture.paste(Image.fromarray(pixels_hwc))


def _to_bytes(samples: npt.NDArray[Any]) -> npt.NDArray[np.uint8]:
    """Scale 16-bit samples to 8 bits, inferring their real bit depth from the largest value.

    Scanners and cameras store lower bit depths in 16 bits without scaling them.
    """
    samples = samples.astype(np.int64).clip(0, 65535)
    was_bytes = not (samples % 257).any()  # This detects a dark image that was converted from 8 bits.
    bits = 16 if was_bytes else next(one for one in _DEPTHS if not samples.max() >> one)
    white = (1 << bits) - 1
    return np.asarray((samples * 255 + white // 2) // white, np.uint8)


def read_header(data: bytes) -> Image.Image:
    """Open an image without decoding its pixels.

    In the image's `info`, only the EXIF block, the ICC profile and the transparency are meaningful.
    """
    pixels, exif, profile = take_apart(data)
    picture = Image.open(io.BytesIO(pixels), formats=FORMATS)
    picture.info.pop("xmp", None)
    if exif:
        picture.info["exif"] = exif
    # A HEIC without an ICC profile states its colour space in this field.
    if nclx := picture.info.get("nclx_profile"):
        profile = _cicp_profile(nclx["color_primaries"], nclx["transfer_characteristics"])
    if profile:
        picture.info["icc_profile"] = profile
    return picture


def _explain_unidentified(data: bytes) -> DecodeError:
    """Build the error for bytes whose format Pillow did not recognise.

    The error distinguishes a broken header, an unsupported format, and data that is not an image.
    """
    if data.startswith(_MAGIC) or _BOXED.match(data) or _webp_bytes(data):
        return _explain_damage(data, OSError("the header cannot be read"))
    if data.startswith(POINTER):
        return DecodeError("not_an_image", "only a Git LFS pointer; download its content: git lfs pull")
    for name, beginning in _UNSUPPORTED_MAGIC.items():
        if re.match(beginning, data, re.DOTALL):
            return DecodeError("unsupported_format", f"{name}, which is not one of {', '.join(FORMATS)}")
    return DecodeError("not_an_image", f"not one of {', '.join(FORMATS)}")


def _explain_damage(data: bytes, error: Exception) -> DecodeError:
    """Build the error for an image that failed to decode, with the reason `truncated` or `corrupt`."""
    declared = _webp_bytes(data)
    if declared > len(data):
        return DecodeError("truncated", f"{len(data)} of {declared} bytes")
    cut_off = "truncated" in str(error) or isinstance(error, EOFError)
    return DecodeError("truncated" if cut_off else "corrupt", one_line(error))


def _webp_bytes(data: bytes) -> int:
    """Return the file length that a WebP header declares, or 0 if the data is not a WebP file."""
    is_webp = data[:4] == b"RIFF" and data[8:12] == b"WEBP"
    return int.from_bytes(data[4:8], "little") + 8 if is_webp else 0


def _boxed_bytes(data: bytes) -> int:
    """Return the length that a HEIC file declares, up to the end of its last box of pixel data.

    Later bytes are not counted, because some phones append other data.
    """
    start = end = 0
    while start + 8 <= len(data) and data[start + 4 : start + 8].isalpha():
        size, name = int.from_bytes(data[start : start + 4], "big"), data[start + 4 : start + 8]
        if size == 1:
            size = int.from_bytes(data[start + 8 : start + 16], "big")
        if size < 8:  # A size of 0 means that the box extends to the end of the file.
            break
        start += size
        end = start if name == b"mdat" else end
    return end


def _orientation(picture: Image.Image) -> int:
    """Return an image's EXIF orientation, from 1 to 8. A missing or unreadable orientation gives 1."""
    try:
        orientation = picture.getexif().get(ExifTags.Base.Orientation)
        return orientation if orientation in _EXIF_TRANSPOSITIONS else 1
    except Exception:
        return 1


def convert_to_srgb(picture: Image.Image) -> Image.Image:
    """Convert an image to sRGB in mode L, LA, RGB or RGBA, and detach it from its file and metadata."""
    profile = _profile(picture)
    try:
        if picture.mode == "F":
            raise ValueError("floating-point samples have no known range")
        if picture.mode.startswith("I"):
            # The image is 16-bit grey. Pillow's own conversion would clip at 255 instead of scaling.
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
    # An image that is still tied to its file may load a frame again, even after it was resized in place.
    if isinstance(picture, ImageFile.ImageFile):
        picture = picture.copy()
    picture.info = {}  # Without the old profile, a saved copy is not converted a second time.
    return picture


def _profile(picture: Image.Image) -> bytes:
    """Return an image's ICC profile, or no bytes if it has none.

    For Adobe RGB, cameras write only a marker in the EXIF block (DCF 2.0), so that profile is built here.
    """
    if profile := picture.info.get("icc_profile"):
        return bytes(profile)
    try:
        is_adobe_rgb = picture.getexif().get_ifd(ExifTags.IFD.Interop).get(1) == "R03"
    except Exception:
        return b""
    return display_profile(ADOBE_RGB_PRIMARIES, ADOBE_RGB_CURVE) if is_adobe_rgb else b""
