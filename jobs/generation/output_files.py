"""Generated output as files: a sheet of pictures, or Markdown with its pictures next to it."""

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
from nextscale.jobs.media.encoding import encoded

Written = Sequence[str | Image.Image]
"""Texts and pictures, in order."""

Mode = Literal["picture", "text", "think", "interleaved"]
"""What to generate: only a picture; only text; text, then a picture; or both until the model ends."""

IMAGE_MARK = "<image>"
"""Marks the place of a picture in a prompt."""

PNG_KEY = "nextscale"
"""PNG text chunk that states how a picture was made, as JSON."""


class _SystemPrompt(str):
    """The first text of a first question, if the chat template is to write it as a turn of its own."""

    __slots__ = ()


@dataclass(frozen=True)
class Generation:
    """The outputs for each prompt, one or more, and how they were made."""

    prompts: Sequence[str]
    written: Sequence[Sequence[Written]]
    made_by: Mapping[str, object]


def with_pictures(prompt: str, pictures: Sequence[Image.Image]) -> Written:
    """A prompt with pictures in the places of its marks; those without a mark come first.

    Raises:
        UserError: it has more marks than pictures.
    """
    first, *pieces = (piece.strip() for piece in prompt.split(IMAGE_MARK))
    unmarked = len(pictures) - len(pieces)
    if unmarked < 0:
        what = f"more {IMAGE_MARK} placeholders ({len(pieces)}) than images ({len(pictures)})"
        raise UserError(what, "generate", "Give one image for each placeholder")
    parts: list[str | Image.Image] = [*pictures[:unmarked], first]
    for picture, piece in zip(pictures[unmarked:], pieces, strict=True):
        parts += [picture, piece]
    return [part for part in parts if part != ""]


def texts(written: Written) -> list[str]:
    """The texts in an output."""
    return [part for part in written if isinstance(part, str)]


def images(written: Written) -> list[Image.Image]:
    """The pictures in an output."""
    return [part for part in written if isinstance(part, Image.Image)]


def sheet_png(generation: Generation) -> bytes:
    """The picture if there is only one, else a sheet with a row of pictures for each prompt."""
    rows = [[image for written in samples for image in images(written)] for samples in generation.written]
    if len(rows) == len(rows[0]) == 1:
        return png_bytes(rows[0][0], generation.made_by)
    from nextscale.jobs.charts.sheets import SampleRow, sample_sheet  # loads matplotlib

    labelled = [
        SampleRow(prompt, row, [None] * len(row))
        for prompt, row in zip(generation.prompts, rows, strict=True)
    ]
    return png_bytes(sample_sheet(labelled), generation.made_by)


def markdown_files(generation: Generation, name: str) -> dict[str, bytes]:
    """`<name>.md`, with every document under its prompt, and its pictures, `<name>-1.png` and so on."""
    files: dict[str, bytes] = {}
    lines: list[str] = []
    for prompt, samples in zip(generation.prompts, generation.written, strict=True):
        for written in samples:
            lines += [f"## {' '.join(prompt.split())}"]
            for part in written:
                if isinstance(part, str):
                    lines.append(part.strip())
                    continue
                picture = f"{name}-{len(files) + 1}.png"
                files[picture] = png_bytes(part, generation.made_by)
                lines.append(f"![image]({picture})")
    return files | {f"{name}.md": ("\n\n".join(lines) + "\n").encode()}


def is_sheet(data: bytes) -> bool:
    """Whether a file is a sheet of several generated pictures."""
    with suppress(OSError, ValueError, SyntaxError), Image.open(io.BytesIO(data), formats=["PNG"]) as image:
        made_by = json.loads(str(image.info.get(PNG_KEY, "{}")))
        prompts = made_by.get("prompts") if isinstance(made_by, dict) else None
        return isinstance(prompts, dict) and sum(map(len, prompts.values())) > 1
    return False


def png_bytes(image: Image.Image, made_by: Mapping[str, object]) -> bytes:
    """Encode a picture as a PNG that states how it was made."""
    info = PngInfo()
    info.add_itxt(PNG_KEY, json.dumps(dict(made_by), sort_keys=True, ensure_ascii=False))
    return encoded(image, "PNG", pnginfo=info)
