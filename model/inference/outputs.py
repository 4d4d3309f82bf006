"""Define the types of generated output, and store its provenance in a PNG."""

from __future__ import annotations

import io
import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Literal

from PIL import Image
from PIL.PngImagePlugin import PngInfo

from nextscale.infra.errors import UserError
from nextscale.model.images.encoding import encode_image
from nextscale.model.prompts.placeholders import IMAGE_MARK, join_parts, split_at_placeholders

Written = Sequence[str | Image.Image]
"""A generated sample or a dialogue turn: a sequence of strings and images, in order."""


Mode = Literal["picture", "text", "think", "interleaved"]
"""The kind of output to generate.

`picture` is one image, and `text` is only text. `think` is text followed by one image. `interleaved` is text
and images until the model ends the document.
"""


PNG_KEY = "nextscale"
"""The key of the PNG text chunk that stores a generated image's provenance as JSON."""


class SystemPrompt(str):
    """A string that is marked as the system prompt, at the start of a dialogue's first turn.

    The chat template writes it as a separate system turn.
    """

    __slots__ = ()


@dataclass(frozen=True)
class Generation:
    """The result of a generation call: the prompts, one or more samples for each, and their provenance."""

    prompts: Sequence[str]
    written: Sequence[Sequence[Written]]
    made_by: Mapping[str, object]


def with_pictures(prompt: str, pictures: Sequence[Image.Image]) -> Written:
    """Split a prompt at its `<image>` placeholders, and insert the images there.

    If there are more images than placeholders, the first images go before the prompt.

    Raises:
        UserError: the prompt has more placeholders than there are images.
    """
    marks = prompt.count(IMAGE_MARK)
    if (unmarked := len(pictures) - marks) < 0:
        what = f"more {IMAGE_MARK} placeholders ({marks}) than images ({len(pictures)})"
        raise UserError(what, "generate", "Give one image for each placeholder")
    return join_parts([*pictures[:unmarked], *split_at_placeholders(prompt, iter(pictures[unmarked:]))])


def texts(written: Written) -> list[str]:
    """Return the strings of a generated sample or a dialogue turn, without its images."""
    return [part for part in written if isinstance(part, str)]


def images(written: Written) -> list[Image.Image]:
    """Return the images of a generated sample or a dialogue turn, without its text."""
    return [part for part in written if isinstance(part, Image.Image)]


def is_sheet(data: bytes) -> bool:
    """Return whether a file's PNG metadata shows that it is a contact sheet of several generated images."""
    with suppress(OSError, ValueError, SyntaxError), Image.open(io.BytesIO(data), formats=["PNG"]) as image:
        made_by = json.loads(str(image.info.get(PNG_KEY, "{}")))
        prompts = made_by.get("prompts") if isinstance(made_by, dict) else None
        return isinstance(prompts, dict) and sum(map(len, prompts.values())) > 1
    return False


def png_bytes(image: Image.Image, made_by: Mapping[str, object]) -> bytes:
    """Encode an image as a PNG, with the provenance `made_by` stored as JSON in a text chunk."""
    info = PngInfo()
    info.add_itxt(PNG_KEY, json.dumps(dict(made_by), sort_keys=True, ensure_ascii=False))
    return encode_image(image, "PNG", pnginfo=info)
