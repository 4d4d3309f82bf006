"""Encode images as file bytes, or as data URLs for chat messages."""

import base64
import io
from typing import Any

from PIL import Image


def encode_image(image: Image.Image, kind: str, **options: Any) -> bytes:
    """Encode an image in the Pillow format `kind`, passing `options` to Pillow's encoder.

    Equal images give equal bytes.
    """
    image.save(buffer := io.BytesIO(), kind, **options)
    return buffer.getvalue()


def message_part(image: Image.Image, kind: str, **options: Any) -> dict[str, Any]:
    """Build the `image_url` part of an OpenAI chat message for an image. `kind` is `png` or `jpeg`."""
    url = f"data:image/{kind};base64,{base64.b64encode(encode_image(image, kind, **options)).decode()}"
    return {"type": "image_url", "image_url": {"url": url}}
