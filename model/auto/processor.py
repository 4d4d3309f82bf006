"""Define the processor, which prepares training examples for `NextScaleModel` on the CPU."""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Any, Self

from PIL import Image
from transformers import BatchFeature

from nextscale.infra.errors import UserError
from nextscale.model.auto.download import fetch_export
from nextscale.model.images.resizing import fit_to
from nextscale.model.inference.input_frame import composite_on_white
from nextscale.model.inference.inputs import ImageInput, normalise_prompts, read_image, read_images
from nextscale.model.inference.outputs import Written, with_pictures
from nextscale.model.scales import ScaleSchedule, nearest


@dataclass(frozen=True)
class Example:
    """A question and the answer to learn. Their images have the size of one of the model's schedules."""

    question: Written
    answer: Written


@dataclass(frozen=True)
class NextScaleProcessor:
    """The processor of an export, which decodes and resizes images. It can run in a data loader's workers."""

    schedules: tuple[ScaleSchedule, ...]

    @classmethod
    def from_pretrained(cls, name: str | os.PathLike[str], **options: Any) -> Self:
        """Load the processor of an export, from a folder or by its name on Hugging Face."""
        settings = fetch_export(name, options).settings
        return cls(settings.levels[settings.level].schedules())

    def __call__(
        self,
        text: Sequence[str],
        answers: Sequence[str | ImageInput],
        images: Sequence[ImageInput | Sequence[ImageInput]] | None = None,
    ) -> BatchFeature:
        """Return the arguments of the model's `forward`, given one item of each list for every example.

        Args:
            text: the prompts, instructions or questions.
            answers: the images to generate, or the texts to write. A string is a text, and never a path.
            images: the input images of each example: one, or a list, which may be empty.

        Raises:
            UserError: the lists differ in length, or an image cannot be read.
        """
        images = [()] * len(text) if images is None else images
        if isinstance(text, str) or not 0 < len(text) == len(answers) == len(images):
            fix = "Give lists with one item for each example"
            raise UserError("`text`, `answers` and `images` do not match", "processor", fix)
        examples = []
        for prompt, answer, inputs in zip(text, answers, images, strict=True):
            target = answer if isinstance(answer, str) else self._resize(read_image(answer, "answers"))
            (prompt,) = normalise_prompts(prompt, "text" if isinstance(answer, str) else "picture")
            question = with_pictures(prompt, [self._resize(one) for one in read_images(inputs)])
            examples.append(Example(question, [target]))
        return BatchFeature({"examples": examples})

    def _resize(self, image: Image.Image) -> Image.Image:
        return fit_to(composite_on_white(image), nearest(self.schedules, *image.size))
