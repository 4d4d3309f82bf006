"""Validate the prompts that a user's benchmark plug-in returns. This code runs in the plug-in's process."""

from __future__ import annotations

import json
import os
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from PIL import Image

from nextscale.infra.plugins.return_values import BadValueError, describe_value, text
from nextscale.model.images.encoding import encode_image


def prompt_row(value: Any) -> tuple[dict[str, Any], list[bytes]]:
    """Convert a plug-in's prompt to a JSON record, and the bytes of its input `images`.

    The value is either a string or a dict with the key `prompt`.

    Raises:
        BadValueError: the value is neither, or the dict has an invalid entry.
    """
    row = dict(value) if isinstance(value, Mapping) else {"prompt": value}
    if not isinstance(row.get("prompt"), str) or not text(row["prompt"]).strip():
        raise BadValueError(f"{describe_value(value)}, not a prompt or a dict with a `prompt`")
    if "group" in row and not text(row["group"]).strip():
        raise BadValueError("a prompt whose `group` is empty")
    images = row.pop("images", None) or []
    files = [_file(image) for image in (images if isinstance(images, list | tuple) else [images])]
    try:
        return json.loads(json.dumps(row, allow_nan=False, ensure_ascii=False).encode()), files
    except (TypeError, ValueError) as error:
        raise BadValueError(f"a prompt whose keys are not JSON: {error}") from None


def _file(image: Any) -> bytes:
    if isinstance(image, bytes):
        return image
    if isinstance(image, str | os.PathLike):
        return Path(image).read_bytes()
    if not isinstance(image, Image.Image):
        raise BadValueError(f"{describe_value(image)} in `images`, not a PIL image, a path or bytes")
    return encode_image(image.convert("RGBA" if image.has_transparency_data else "RGB"), "PNG")
