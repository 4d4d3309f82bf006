"""Declare and validate the keyword arguments that the methods of `Model` share. Does not import torch."""

from __future__ import annotations

import difflib
import math
import numbers
import re
from collections.abc import Callable, Mapping
from typing import Any, Literal, cast, get_args

from nextscale.infra.errors import UserError
from nextscale.model.inference.sampling_keywords import SamplingKeywords
from nextscale.model.transformer.generation.sampling_options import OPTIONS, TYPES

MAX_IMAGE_BYTES = 50_000_000
"""The maximum file size of an input image or a mask, in bytes."""

PromptKind = Literal["instruction", "image", "region"]


class Options(SamplingKeywords, total=False):
    """The keyword arguments of the generation methods of `Model`.

    An option that is omitted or None has its default. The sampling options default to the model's own
    settings.
    """

    n: int | None
    """The number of samples per prompt; default: 1."""
    seed: int | None
    """The random seed; default: 0.

    Apart from rounding, a sample depends only on the seed, its prompt and its index.
    """
    negative_prompt: str | None
    """A prompt that replaces the empty prompt as the unconditional input of classifier-free guidance."""
    aspect: str | tuple[int, int] | None
    """The aspect ratio of the images, such as `"16:9"` or `(16, 9)`.

    The level's nearest aspect ratio is used. The default is that of the last input image, or 1:1 without one.
    """
    level: str | None
    """The name of the resolution level to generate at, which must be one of the model's levels."""
    max_text: int | None
    """The maximum number of text tokens to generate; default: 256."""
    max_images: int | None
    """The maximum number of images in an interleaved document; default: 4."""
    refine: bool | None
    """Whether to decode images with the model's diffusion decoder instead of the tokenizer's decoder."""
    show_scales: bool | None
    """Whether to return the intermediate image after every scale, instead of only the final image."""
    prompt_kind: PromptKind | None
    """The meaning of the prompt when a mask is given; by default, it is guessed from the prompt's words.

    The prompt is an edit `instruction`, describes the whole `image`, or describes only the masked `region`.
    """
    progress: Callable[[int, int, str], None] | None
    """A callback that receives the number done, the maximum, and the unit: `scales`, `tokens` or `refined`.
    """
    guidance_scale: float | None
    """An alias of `guidance`, the classifier-free guidance scale, as in diffusers."""
    image_guidance_scale: float | None
    """An alias of `image_guidance`, the guidance scale for input images, as in diffusers."""
    num_images_per_prompt: int | None
    """An alias of `n`, the number of samples per prompt, as in diffusers."""
    generator: Any
    """A `torch.Generator`, whose initial seed becomes `seed`. Its state is neither used nor changed."""
    width: int | None
    """The image width, as in diffusers. With `height`, it only sets `aspect`; the level decides the size."""
    height: int | None
    """The image height, as in diffusers. With `width`, it only sets `aspect`; the level decides the size."""


_DIFFUSERS_ALIASES = {
    "guidance_scale": "guidance",
    "image_guidance_scale": "image_guidance",
    "num_images_per_prompt": "n",
    "generator": "seed",
    "width": "aspect",
}
_WITHOUT_COUNTERPART = {
    "num_inference_steps": "The model takes one step per scale; `skipped_scales` leaves out the last ones",
    "strength": "An edit follows its instruction; `image_guidance` keeps it nearer to the image",
    "output_type": "The results are PIL images",
}
_INTEGER_MINIMUMS = {"n": 1, "seed": 0, "max_text": 1, "max_images": 1}
_IMAGE_OPTIONS = {"negative_prompt", "refine"} | {
    name for name, option in OPTIONS.items() if not option.for_text and name != "temperature"
}


def checked(options: Mapping[str, Any], only_text: bool = False) -> Options:
    """Validate generation options, and return those that are set.

    Aliases from diffusers are replaced by our own names, numbers become plain Python numbers, and `aspect`
    becomes a pair.

    Raises:
        UserError: an option is unknown or out of range, or applies only to images although `only_text` is
            set. The error's `where` is the option's name.
    """
    given = {}
    for name, value in _resolve_aliases(options).items():
        if name in _WITHOUT_COUNTERPART:
            raise UserError("no such option", name, _WITHOUT_COUNTERPART[name])
        if name not in Options.__annotations__:
            close = difflib.get_close_matches(name, Options.__annotations__, n=1)
            known = f"Options: {', '.join(Options.__annotations__)}"
            raise UserError("no such option", name, f"Did you mean {close[0]!r}?" if close else known)
        if value is None or (name, value) in (("refine", False), ("negative_prompt", "")):
            continue
        given[name] = _validate_value(name, value)
        if only_text and name in _IMAGE_OPTIONS:
            raise UserError("applies only to images", name, "Leave it out: text has only a temperature")
    if only_text and "temperature" in given:
        given["text_temperature"] = given.pop("temperature")
    return cast(Options, given)


def _resolve_aliases(options: Mapping[str, Any]) -> dict[str, Any]:
    found = dict(options)
    if (height := found.pop("height", None)) is not None or found.get("width") is not None:
        found["width"] = (found.get("width") or height, height or found["width"])
    if (generator := found.get("generator")) is not None:
        if not hasattr(generator, "initial_seed"):
            raise UserError(
                f"cannot be a {type(generator).__name__}", "generator", "Give one torch.Generator"
            )
        found["generator"] = generator.initial_seed()
    for theirs, ours in _DIFFUSERS_ALIASES.items():
        if (value := found.pop(theirs, None)) is not None:
            if found.get(ours) is not None:
                raise UserError(f"means the same as `{ours}`", theirs, "Give only one of them")
            found[ours] = value
    return found


def _validate_value(name: str, value: Any) -> Any:
    if name in _INTEGER_MINIMUMS:
        if not isinstance(value, numbers.Integral) or int(value) < _INTEGER_MINIMUMS[name]:
            raise UserError(
                f"cannot be {value!r}", name, f"Give a whole number from {_INTEGER_MINIMUMS[name]}"
            )
        return int(value)
    if name in OPTIONS:
        return _sampling_value(name, value)
    if name in ("negative_prompt", "level") and not isinstance(value, str):
        raise UserError(f"cannot be {value!r}", name, "Give a string")
    if name == "prompt_kind" and value not in get_args(PromptKind):
        raise UserError(f"cannot be {value!r}", name, f"Use one of {', '.join(get_args(PromptKind))}")
    return _parse_aspect(value) if name == "aspect" else value


def _sampling_value(name: str, value: Any) -> Any:
    """Check the value of a sampling option against its declaration, and return it as a plain number."""
    is_whole = TYPES[name] is int
    if is_whole:
        is_number = isinstance(value, numbers.Integral)
    else:
        is_number = isinstance(value, numbers.Real) and math.isfinite(value)
    if not is_number or not OPTIONS[name].allows(value):
        fix = f"Give a {'whole' if is_whole else 'finite'} number {OPTIONS[name].describe_range()}"
        raise UserError(f"cannot be {value!r}", name, fix)
    return TYPES[name](value)


def _parse_aspect(value: Any) -> tuple[int, int]:
    text = ":".join(map(str, value)) if isinstance(value, tuple | list) else str(value)
    if (found := re.fullmatch(r"([1-9][0-9]{0,4})[:x]([1-9][0-9]{0,4})", text)) is None:
        raise UserError(f"no aspect ratio {value!r}", "aspect", "Write width:height, such as 16:9")
    return int(found[1]), int(found[2])
