"""Warn the user when a model is likely to produce nonsense.

The warnings cover prompt words and tasks that the model was not trained on, and input images that its
tokenizer cannot reconstruct.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence
from functools import cache, partial

from PIL import Image
from torch import Tensor

from nextscale.infra.notices import Notice
from nextscale.model.exports.exported import read_exported, unknown_words, words_in
from nextscale.model.exports.loading import explain_not_finite
from nextscale.model.exports.shipped_models import find_shipped, is_shipped_model, shipped_models
from nextscale.model.images.tensors import to_images, to_tensor
from nextscale.model.inference.garbling import FOR_PHOTOS, is_garbled
from nextscale.model.inference.generator import Generator
from nextscale.model.inference.input_frame import Frame
from nextscale.model.inference.out_of_memory import within_memory
from nextscale.model.inference.outputs import Mode
from nextscale.model.inference.settings import Trained
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.tokenizer import ImageTokenizer

NOT_DESCRIBING = frozenset({"t2i", "edit", "subject", "video", "text", "thinking", "in_context", "web"})
NOT_EDITING = frozenset({"t2i", "understanding", "text"})
"""The data families that are known not to teach a task. A model that has seen any other gets no warning."""


class GarbledImage(Notice):
    """A warning that the image tokenizer cannot reconstruct an input image."""

    def __init__(self, message: str, picture: Image.Image | None = None) -> None:
        super().__init__(message)
        self.picture = picture
        """The input image and the tokenizer's reconstruction of it, side by side."""


def check_prompt_words(trained: Trained, prompt: str) -> Iterator[Notice]:
    """Yield a warning if the prompt has words that the model was not trained on.

    The warning lists the words, and suggests a shipped model that knows them, if there is one.
    """
    if unknown := unknown_words(prompt, trained.words):
        is_scenes = trained.name in ("builtin", "scenes") and is_shipped_model(trained.name)
        known = (
            "It knows coloured shapes, in English" if is_scenes else "See its model card for what it knows"
        )
        named = textwrap.shorten(", ".join(repr(one[:30]) for one in unknown), 200, placeholder=" and more")
        yield Notice(
            ". ".join(
                [f"the model was not trained on {named}", known, *suggest_shipped_models(prompt, unknown)]
            )
        )


def suggest_shipped_models(prompt: str, unknown: Sequence[str]) -> list[str]:
    """Return a sentence that suggests the shipped models that know the most words of the prompt.

    The sentence is returned in a list. The list is empty unless a shipped model knows more than half of the
    prompt's words, and lacks at most half as many words as the current model.

    Args:
        unknown: the words of the prompt that the current model was not trained on.
    """
    candidates = (name for name in shipped_models() if find_shipped(name) and _may_generate(name, unknown))
    lacking = {name: unknown_words(prompt, _known_words(name)) for name in candidates}
    fewest = min(map(len, lacking.values()), default=len(unknown))
    # Every model knows words such as "a" and "of", which say nothing about a prompt's subject.
    if 2 * fewest > len(unknown) or 2 * fewest >= len(words_in([prompt])):
        return []
    names = " or ".join(name for name, words in lacking.items() if len(words) == fewest)
    return [f"Try the shipped model {names}, which knows {'more of ' * bool(fewest)}these words"]


def of_images(
    trained: Trained, generator: Generator, images: Sequence[Image.Image], mode: Mode, inpaints: bool
) -> Iterator[Notice]:
    """Yield warnings about input images that the model is unlikely to handle well.

    The model may not have been trained for the task, which is describing or editing an image. Its tokenizer
    may also fail to reconstruct an input image; only the first such image is reported.
    """
    if not images:
        return
    families = set(trained.families or ())
    if families and mode == "text" and families <= NOT_DESCRIBING:
        yield Notice(f"the model was not trained to describe images. For photographs, try {FOR_PHOTOS}")
    if families and mode != "text" and not inpaints and families <= NOT_EDITING:
        yield Notice(
            "the model was not trained to edit, and will ignore the image. With a mask, it can inpaint. "
            "To edit photographs, try the shipped model unified-base"
        )
    # A pretrained autoencoder handles all kinds of image, and the check would take seconds on a CPU.
    if generator.tokenizer.config.autoencoder:
        return
    for image in images:
        schedule = nearest(generator.schedules, *image.size)
        original_1CHW = to_tensor([Frame(image, schedule).padded()]).to(generator.tokenizer.code_use.device)
        decoded_1CHW = _reconstruct(generator.tokenizer, original_1CHW, schedule)
        if is_garbled(original_1CHW, decoded_1CHW):
            both = Image.new("RGB", (2 * schedule.width, schedule.height))
            for place, one_1CHW in enumerate((original_1CHW, decoded_1CHW)):
                both.paste(to_images(one_1CHW)[0], (place * schedule.width, 0))
            what = (
                "the model's tokenizer cannot reconstruct the input image, so the result will not resemble it"
            )
            yield GarbledImage(
                f"{what}. The shipped model {FOR_PHOTOS} can describe and inpaint photographs", both
            )
            return


@explain_not_finite()
def _reconstruct(tokenizer: ImageTokenizer, image_1CHW: Tensor, schedule: ScaleSchedule) -> Tensor:
    device = image_1CHW.device
    codes_1N = within_memory(partial(tokenizer.encode, image_1CHW, schedule), "encode an image", device)
    return within_memory(partial(tokenizer.decode, codes_1N, schedule), "decode an image", device)


def _may_generate(shipped: str, words: Sequence[str]) -> bool:
    """Return whether a shipped model's card lists a prompt with one of the words, or lists no prompts.

    A model also knows the names of the things that it has only edited, but it cannot generate those things.
    """
    prompts = read_exported(str(shipped_models()[shipped])).prompts
    return not prompts or not set(words).isdisjoint(words_in(prompts))


@cache
def _known_words(shipped: str) -> frozenset[str]:
    return frozenset(read_exported(str(shipped_models()[shipped])).words or ())
