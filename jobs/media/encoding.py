"""Images as the bytes of a file."""

import base64
import io
from typing import Any

from PIL import Image


def encoded(image: Image.Image, kind: str, **options: Any) -> bytes:
    """An image in a format of Pillow, with that format's options; equal images give equal bytes."""
    image.save(buffer := io.BytesIO(), kind, **options)
    return buffer.getvalue()


def message_part(image: Image.Image, kind: str, **options: Any) -> dict[str, Any]:
    """An image as part of a chat message in OpenAI's API. `kind` is `png` or `jpeg`."""
    url = f"data:image/{kind};base64,{base64.b64encode(encoded(image, kind, **options)).decode()}"
    return {"type": "image_url", "image_url": {"url": url}}
