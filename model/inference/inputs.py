"""Convert a user's prompts, images and masks to the form that generation needs. Does not import torch."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, Protocol, runtime_checkable

import numpy as np
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.infra.words import normalise
from nextscale.model.images.decoding import DecodeError, decode_rgba, to_upright_rgba
from nextscale.model.inference.options import MAX_IMAGE_BYTES
from nextscale.model.inference.outputs import Mode, is_sheet


@runtime_checkable
class _Array(Protocol):
    def __array__(self) -> Any: ...


ImageInput = Image.Image | str | os.PathLike[str] | bytes | _Array
"""An input image: a PIL image, a file path, a file's bytes, or pixels in a numpy array or a tensor."""

_CHANNELS = (1, 3, 4)
_HALF = 128
_GREY_TOLERANCE = 16
"""The largest difference between the channels of a pixel, out of 255, at which it still counts as grey."""


def normalise_prompts(prompts: str | Iterable[str], mode: Mode = "picture") -> list[str]:
    """Return one prompt or several as a list, in the form that curation gives such a text.

    A prompt for an image alone is normalised like the training captions. Any other prompt stays as it is.

    Raises:
        UserError: a prompt is not a string.
    """
    found = list(prompts) if isinstance(prompts, Iterable) and not isinstance(prompts, str) else [prompts]
    for prompt in found:
        if not isinstance(prompt, str):
            raise UserError(
                f"expected text, got {type(prompt).__name__}", "prompt", "Give a string or a list"
            )
    # Command-line bytes in another encoding arrive as lone surrogates, which no tokenizer accepts.
    encodable = [prompt.encode("utf-8", "replace").decode() for prompt in found]
    if mode != "picture":
        return encodable
    return ["\n".join(map(normalise, prompt.splitlines())).strip() for prompt in encodable]


def read_images(images: ImageInput | Sequence[ImageInput]) -> list[Image.Image]:
    """Load one input image, or a list or tuple of them, as a list of upright sRGB PIL images."""
    return [read_image(one) for one in images] if isinstance(images, list | tuple) else [read_image(images)]


def read_image(image: object, name: str = "image") -> Image.Image:
    """Load an input as a new upright sRGB PIL image: RGBA if it has any transparency, else RGB.

    `name` identifies the input in error messages.

    Raises:
        UserError: the input is not an `ImageInput`, cannot be read, or is a contact sheet of several
            generated images.
    """
    try:
        if isinstance(image, str | os.PathLike):
            name = os.fspath(image)
            image = _read_file(Path(image).expanduser(), name)
        if isinstance(image, bytes) and is_sheet(image):
            fix = "Generate it with --n 1 and a single prompt"
            raise UserError("a grid of several images, not a single image", name, fix)
        if isinstance(image, _Array) and not isinstance(image, Image.Image):
            image = _from_array(image, name)
        if not isinstance(image, bytes | Image.Image):
            fix = "Give a PIL image, an array or the path of a file"
            raise UserError(f"expected an image, got {type(image).__name__}", name, fix)
        found = decode_rgba(image) if isinstance(image, bytes) else to_upright_rgba(image)
    except DecodeError as error:
        raise UserError(f"not a usable image: {error.detail}", name, "Check the file") from error
    if 0 in found.size:
        raise UserError(f"has {found.width}x{found.height} pixels", name, "Give a larger image")
    return found.convert("RGB") if found.getchannel("A").getextrema()[0] == 255 else found


def _from_array(given: Any, name: str) -> Image.Image:
    """Convert a numpy array or a tensor to a PIL image.

    The shape is [H, W], [H, W, C] or [C, H, W], or three-dimensional within a batch of one. Integers range
    from 0 to 255. Floats range from 0 to 1, or from -1 to 1 if any is negative.
    """
    if is_tensor := hasattr(given, "detach"):
        given = given.detach().cpu()
        given = given.float() if given.is_floating_point() else given
    pixels = np.asarray(given)
    pixels = pixels[0] if pixels.ndim == 4 and len(pixels) == 1 else pixels
    if pixels.ndim == 3 and len(pixels) in _CHANNELS and (is_tensor or pixels.shape[2] not in _CHANNELS):
        pixels = np.moveaxis(pixels, 0, 2)
    pixels = pixels[..., None] if pixels.ndim == 2 else pixels
    if (
        pixels.ndim != 3
        or pixels.shape[2] not in _CHANNELS
        or not pixels.size
        or pixels.dtype.kind not in "buif"
    ):
        what = f"an array of {pixels.dtype} with shape {tuple(given.shape)} is not an image"
        raise UserError(what, name, "Give [height, width, 3] or [3, height, width]; for several, a list")
    low, high = float(pixels.min()), float(pixels.max())
    least, most = (0, 255) if pixels.dtype.kind in "ui" else (-1 if low < 0 else 0, 1)
    if not (least <= low and high <= most):
        fix = "Give whole numbers from 0 to 255, or floats from 0 or -1 to 1"
        raise UserError(f"its values are from {low:g} to {high:g}", name, fix)
    scaled = np.rint((pixels.astype(np.float32) - least) * (255 / (most - least))).astype(np.uint8)
    return Image.fromarray(scaled[..., 0] if scaled.shape[2] == 1 else scaled)


def _read_file(path: Path, name: str) -> bytes:
    try:
        with path.open("rb") as stream:
            data = stream.read(MAX_IMAGE_BYTES + 1)
    except OSError as error:
        raise UserError(f"cannot read the image ({error.strerror})", name, "Check the path") from error
    if len(data) > MAX_IMAGE_BYTES:
        raise UserError(f"over {MAX_IMAGE_BYTES:,} bytes", name, "Make the image smaller")
    return data


def read_mask(mask: ImageInput, image: Image.Image) -> Image.Image:
    """Load an inpainting mask in mode `1`, resized to the image. Set pixels mark the region to regenerate.

    Raises:
        UserError: the mask cannot be read as an image, or selects no pixels.
    """
    given = read_image(mask, "mask")
    if abs(given.width * image.height - given.height * image.width) > 2 * max(*given.size, *image.size):
        sizes = f"{given.width}x{given.height} is stretched to the image's {image.width}x{image.height}"
        warn(Notice(f"the mask has a different aspect ratio: its {sizes}"))
    found = _selected_pixels(given, image).resize(image.size, Image.Resampling.NEAREST)
    if found.getbbox() is None:
        raise UserError(
            "no part of it is white", "mask", "Paint the region to regenerate white, and the rest black"
        )
    return found


def _selected_pixels(mask: Image.Image, image: Image.Image) -> Image.Image:
    """Return the pixels that a user's mask selects, as a binary image.

    White pixels are selected. If the mask is a partly erased copy of the image, or a partly erased black
    image, its transparent pixels are selected instead.
    """
    grey_HW = np.asarray(mask.convert("L"))
    visible_HW = np.asarray(mask.convert("RGBA").getchannel("A")) >= _HALF
    white_HW = visible_HW & (grey_HW >= _HALF)
    if not visible_HW.all():
        pixels_PC = np.asarray(mask.convert("RGB"))[visible_HW]
        is_painted = white_HW.any() and np.ptp(pixels_PC, axis=1).max() <= _GREY_TOLERANCE
        # White strokes on a white image also match the image, but cover less than half of it.
        may_be_copy = mask.size == image.size and visible_HW.mean() > 0.5
        is_copy = may_be_copy and np.array_equal(pixels_PC, np.asarray(image.convert("RGB"))[visible_HW])
        return Image.fromarray(white_HW if is_painted and not is_copy else ~visible_HW)
    if not white_HW.any() and grey_HW.min() == 0 and len(mask.convert("L").getcolors() or ()) == 2:
        # The mask is a label map of 0 and 1, or uses a dark colour of a palette.
        return Image.fromarray(grey_HW > 0)
    return Image.fromarray(white_HW)
