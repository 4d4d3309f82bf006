"""Guess what kind of prompt comes with a mask, from its English words. Each kind needs another input.

An instruction needs the image. With a description, a model that reads the image copies what is under the
mask. And a model puts a lone subject in the middle of its canvas, so that must be where the mask is.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np
from PIL import Image

from nextscale.jobs.generation.options import PromptKind
from nextscale.jobs.generation.output_files import Written, images, texts

_INSTRUCTION = re.compile(
    r"(please |(can|could) you )*(add|blur|brighten|change|colou?r|convert|darken|delete|double|enlarge|erase"
    r"|exchange|fade|fill|fix|flip|get rid|give|halve|insert|invert|let|lighten|make|mirror|move|paint|place"
    r"|put|recolou?r|remove|replace|rotate|scale|shift|shrink|swap|take|turn)(?! of\b)\s",
    re.IGNORECASE,
)
_ARRANGEMENT = re.compile(
    r"\b(left|right|above|below|top|bottom|beside|next to|between|and)\b", re.IGNORECASE
)


def guess_kind(turns: Sequence[Written], mask: Image.Image) -> PromptKind:
    """The kind of a dialogue's last prompt."""
    prompt = " ".join(texts(turns[-1]))
    is_one_image_first = len(turns) == 1 and len(images(turns[0])) == 1 and not isinstance(turns[0][0], str)
    if not is_one_image_first or _INSTRUCTION.match(prompt):
        return "instruction"
    is_one_patch = np.asarray(mask.crop(mask.getbbox())).mean() >= 0.4
    return "region" if prompt and is_one_patch and not _ARRANGEMENT.search(prompt) else "image"
