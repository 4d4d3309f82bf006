"""Prompts, images and masks as users have them, in the form that generation needs. Loads no torch."""

from __future__ import annotations

import os
from collections.abc import Iterable, Sequence
from pathlib import Path

import numpy as np
from PIL import Image

from nextscale.infra._notices import Notice, warn
from nextscale.infra.errors import UserError
from nextscale.jobs.curate.captions import normalise
from nextscale.jobs.generation.options import MAX_IMAGE_BYTES
from nextscale.jobs.generation.output_files import is_sheet
from nextscale.jobs.media.images import DecodeError, decode_rgba, to_upright_rgba

ImageInput = Image.Image | str | os.PathLike[str] | bytes
"""An image, the path of its file, or that file's content."""

_HALF = 128
_GREY = 16
"""How far, of 255, the channels of a grey pixel may differ."""


def normalised(prompts: str | Iterable[str]) -> list[str]:
    """One prompt or several, each normalised like the captions that models are trained on.

    Raises:
        UserError: one is no string.
    """
    found = list(prompts) if isinstance(prompts, Iterable) and not isinstance(prompts, str) else [prompts]
    for prompt in found:
        if not isinstance(prompt, str):
            raise UserError(
                f"expected text, got {type(prompt).__name__}", "prompt", "Give a string or a list"
            )
    # Bytes of another encoding on a command line are lone surrogates, which no tokenizer reads.
    encodable = (prompt.encode("utf-8", "replace").decode() for prompt in found)
    return ["\n".join(map(normalise, prompt.splitlines())).strip() for prompt in encodable]


def read_images(images: ImageInput | Sequence[ImageInput]) -> list[Image.Image]:
    """`read_image` of one image or several."""
    return [read_image(one) for one in images] if isinstance(images, list | tuple) else [read_image(images)]


def read_image(image: object, name: str = "image") -> Image.Image:
    """A new upright sRGB image: RGBA if any of it is transparent, else RGB. `name` is for errors.

    Raises:
        UserError: it is no `ImageInput`, cannot be read, or is a sheet of several generated images.
    """
    try:
        if isinstance(image, str | os.PathLike):
            name = os.fspath(image)
            image = _read_file(Path(image).expanduser(), name)
        if isinstance(image, bytes) and is_sheet(image):
            fix = "Generate it with --n 1 and a single prompt"
            raise UserError("a grid of several images, not a single image", name, fix)
        if not isinstance(image, bytes | Image.Image):
            fix = "Give a PIL image or the path of a file"
            raise UserError(f"expected an image, got {type(image).__name__}", name, fix)
        found = decode_rgba(image) if isinstance(image, bytes) else to_upright_rgba(image)
    except DecodeError as error:
        raise UserError(f"not a usable image: {error.detail}", name, "Check the file") from error
    if 0 in found.size:
        raise UserError(f"has {found.width}x{found.height} pixels", name, "Give a larger one")
    return found.convert("RGB") if found.getchannel("A").getextrema()[0] == 255 else found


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
    """The mask of an image, in its size and in mode `1`: set where it is to be redrawn.

    Raises:
        UserError: as `read_image`, or it selects nothing.
    """
    given = read_image(mask, "mask")
    if abs(given.width * image.height - given.height * image.width) > 2 * max(*given.size, *image.size):
        sizes = f"{given.width}x{given.height} is stretched to the image's {image.width}x{image.height}"
        warn(Notice(f"the mask has a different aspect ratio: its {sizes}"))
    found = _selected(given, image).resize(image.size, Image.Resampling.NEAREST)
    if found.getbbox() is None:
        raise UserError(
            "no part of it is white", "mask", "Paint the region to regenerate white, and the rest black"
        )
    return found


def _selected(mask: Image.Image, image: Image.Image) -> Image.Image:
    """What is white in a mask; in a copy of the image or a black mask, what was erased."""
    grey_HW = np.asarray(mask.convert("L"))
    visible_HW = np.asarray(mask.convert("RGBA").getchannel("A")) >= _HALF
    white_HW = visible_HW & (grey_HW >= _HALF)
    if not visible_HW.all():
        pixels_PC = np.asarray(mask.convert("RGB"))[visible_HW]
        is_painted = white_HW.any() and np.ptp(pixels_PC, axis=1).max() <= _GREY
        # White strokes on a white image also equal it, but are the smaller part.
        may_be_copy = mask.size == image.size and visible_HW.mean() > 0.5
        is_copy = may_be_copy and np.array_equal(pixels_PC, np.asarray(image.convert("RGB"))[visible_HW])
        return Image.fromarray(white_HW if is_painted and not is_copy else ~visible_HW)
    if not white_HW.any() and grey_HW.min() == 0 and len(mask.convert("L").getcolors() or ()) == 2:
        return Image.fromarray(grey_HW > 0)  # a map of the labels 0 and 1, or a dark colour of a palette
    return Image.fromarray(white_HW)
