"""Put images at the `<image>` placeholders of a question, in the same way for training and for generation.

The whitespace that separates an image from the text belongs to the placeholder, and is removed with it. All
other whitespace is kept, including the indentation of the line after an image.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import groupby

IMAGE_MARK = "<image>"
"""The placeholder that marks the position of an input image in a question."""

_BLANK_LINES = re.compile(r"\A\s*\n")


def split_at_placeholders[Image](question: str, images: Iterator[Image]) -> list[str | Image]:
    """Return a question's texts, with the next of `images` in place of each placeholder."""
    first, *pieces = question.split(IMAGE_MARK)
    parts: list[str | Image] = [first]
    for piece in pieces:
        parts += [next(images), piece.removeprefix(" ")]
    return parts


def join_parts[Image](parts: Iterable[str | Image]) -> list[str | Image]:
    """Join the adjacent texts of a question, and remove the whitespace that separates them from images.

    Texts that are blank are left out.
    """
    runs = [list(same) for _, same in groupby(parts, lambda part: isinstance(part, str))]
    joined: list[str | Image] = []
    for number, run in enumerate(runs):
        if not isinstance(run[0], str):
            joined += run
            continue
        text = "".join(map(str, run))
        text = _BLANK_LINES.sub("", text) if number else text
        if text.strip():
            joined.append(text.rstrip() if number + 1 < len(runs) else text)
    return joined
