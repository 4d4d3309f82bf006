"""Guess from its English words which kind of prompt comes with an inpainting mask.

Each kind needs a different input to the model. For an `instruction`, the model must see the image. For a
description of the whole `image`, it must not, because it would copy what is under the mask. For a description
of only the masked `region`, the canvas must also be centred on the mask, because models put a lone subject in
the middle.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

import numpy as np
from PIL import Image

from nextscale.model.inference.options import PromptKind
from nextscale.model.inference.outputs import Written, images, texts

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
    """Guess whether the last prompt is an edit instruction, or describes the image or the masked region."""
    prompt = " ".join(texts(turns[-1]))
    is_one_image_first = len(turns) == 1 and len(images(turns[0])) == 1 and not isinstance(turns[0][0], str)
    if not is_one_image_first or _INSTRUCTION.match(prompt):
        return "instruction"
    is_one_patch = np.asarray(mask.crop(mask.getbbox())).mean() >= 0.4
    return "region" if prompt and is_one_patch and not _ARRANGEMENT.search(prompt) else "image"
