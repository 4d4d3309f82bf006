"""Distinct images that pass the filters, and the copies of them that people make."""

import io

import numpy as np
from PIL import Image, ImageDraw, ImageOps


def make_image(seed):
    rng = np.random.default_rng(seed)
    smooth = Image.fromarray(rng.integers(0, 256, (6, 8, 3), np.uint8)).resize((192, 144), Image.BICUBIC)
    image = Image.blend(smooth, Image.fromarray(rng.integers(0, 256, (144, 192, 3), np.uint8)), 0.15)
    draw = ImageDraw.Draw(image)
    for x, y, side in rng.integers((0, 0, 12), (160, 110, 50), (8, 3)).tolist():
        draw.rectangle((x, y, x + side, y + side), tuple(rng.integers(0, 256, 3).tolist()))
    return image


def encode_jpeg(image, quality=90):
    image.save(buffer := io.BytesIO(), "JPEG", quality=quality)
    return buffer.getvalue()


COPIES = {
    "same": encode_jpeg,
    "compressed": lambda image: encode_jpeg(image, 60),
    "smaller": lambda image: encode_jpeg(image.resize((144, 108))),
    "mirrored": lambda image: encode_jpeg(ImageOps.mirror(image)),
}
"""The functions that turn an image into the file of a copy."""
