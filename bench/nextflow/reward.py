"""The reward of the study's GRPO, as a plug-in: does an image have the look that its prompt names?"""

from __future__ import annotations

from collections.abc import Sequence

from PIL import Image

from bench.nextflow.shapes import find_look, list_named


def score_looks(images: Sequence[Image.Image], prompts: Sequence[str]) -> list[float]:
    """Return, for each image, the fraction of its prompt's three attributes that the verifier confirms."""
    return [
        len(list_named(prompt) & set(find_look([image]))) / 3
        for image, prompt in zip(images, prompts, strict=True)
    ]
