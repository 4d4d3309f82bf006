"""The keyword arguments that a `Model`'s methods share. Loads no torch."""

from __future__ import annotations

import difflib
import math
import numbers
import re
from collections.abc import Callable, Mapping
from typing import Any, Literal, TypedDict, cast, get_args

from nextscale.infra.errors import UserError

MAX_IMAGE_BYTES = 50_000_000
"""Of the file of an input image or a mask."""

PromptKind = Literal["instruction", "image", "region"]


class Options(TypedDict, total=False):
    """Keyword arguments of generation. One that is omitted or None has its default; for sampling, the model's
    own."""

    n: int | None
    """Samples per prompt; default: 1."""
    seed: int | None
    """Random seed; default: 0. A sample depends only on the seed, its prompt and its index, up to
    rounding."""
    negative_prompt: str | None
    """Replaces the empty prompt as the unconditional input of classifier-free guidance."""
    aspect: str | tuple[int, int] | None
    """Aspect ratio, `"16:9"` or `(16, 9)`; the level's nearest is used. Default: the last input image's, else
    1:1."""
    level: str | None
    """One of the model's resolution levels."""
    guidance: float | None
    """Classifier-free guidance (CFG) scale of the prompt; 1 means no guidance."""
    final_guidance: float | None
    """CFG scale at the finest scale, linear from `guidance` at the coarsest."""
    image_guidance: float | None
    """CFG scale of the input images."""
    unguided_scales: int | None
    """How many of the finest scales are sampled without guidance."""
    skipped_scales: int | None
    """How many of the finest scales are left out: faster, with less detail."""
    temperature: float | None
    """Sampling temperature of images, or of text if only text is generated."""
    final_temperature: float | None
    """Temperature at the finest scale, linear from `temperature` at the coarsest."""
    text_temperature: float | None
    """Sampling temperature of text."""
    top_k: int | None
    """Top-k sampling of image codes; 0 keeps all."""
    top_p: float | None
    """Nucleus (top-p) sampling of image codes; 1 keeps all."""
    max_text: int | None
    """Maximum number of text tokens; default: 256."""
    max_images: int | None
    """Maximum number of images in an interleaved document; default: 4."""
    refine: bool | None
    """Decode with the model's diffusion decoder."""
    show_scales: bool | None
    """Return each image as it was after every scale."""
    prompt_kind: PromptKind | None
    """With a mask: whether the prompt is an `instruction`, or describes the whole `image`, or only the masked
    `region`. Default: guessed from its words."""
    progress: Callable[[int, int, str], None] | None
    """Called with the number done, the maximum, and the unit: `scales`, `tokens` or `refined`."""
    guidance_scale: float | None
    """diffusers' name for `guidance`."""
    image_guidance_scale: float | None
    """diffusers' name for `image_guidance`."""
    num_images_per_prompt: int | None
    """diffusers' name for `n`."""
    generator: Any
    """A `torch.Generator`, whose initial seed becomes `seed`. Its state is neither used nor changed."""
    width: int | None
    """With `height`, as in diffusers. It gives `aspect`; the size is the level's."""
    height: int | None
    """See `width`."""


_OF_DIFFUSERS = {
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
_LEAST_WHOLE = {"n": 1, "max_text": 1, "max_images": 1}
_LEAST_WHOLE |= dict.fromkeys(("seed", "top_k", "unguided_scales", "skipped_scales"), 0)
_WEIGHTS = ("guidance", "final_guidance", "image_guidance")
_POSITIVE = ("temperature", "final_temperature", "text_temperature", "top_p")
_OF_IMAGES = (
    *_WEIGHTS,
    "negative_prompt",
    "unguided_scales",
    "skipped_scales",
    "final_temperature",
    "top_k",
    "top_p",
    "refine",
)


def checked(options: Mapping[str, Any], only_text: bool = False) -> Options:
    """The options that are given, with plain numbers, and `aspect` as a pair.

    Raises:
        UserError: one is unknown, out of range, or about images where `only_text` is generated. Its `where`
            is the option's name.
    """
    given = {}
    for name, value in _with_own_names(options).items():
        if name in _WITHOUT_COUNTERPART:
            raise UserError("no such option", name, _WITHOUT_COUNTERPART[name])
        if name not in Options.__annotations__:
            close = difflib.get_close_matches(name, Options.__annotations__, n=1)
            known = f"Options: {', '.join(Options.__annotations__)}"
            raise UserError("no such option", name, f"Did you mean {close[0]!r}?" if close else known)
        if value is None or (name, value) in (("refine", False), ("negative_prompt", "")):
            continue
        given[name] = _value(name, value)
        if only_text and name in _OF_IMAGES:
            raise UserError("applies only to images", name, "Leave it out: text has only a temperature")
    if only_text and "temperature" in given:
        given["text_temperature"] = given.pop("temperature")
    return cast(Options, given)


def _with_own_names(options: Mapping[str, Any]) -> dict[str, Any]:
    found = dict(options)
    if (height := found.pop("height", None)) is not None or found.get("width") is not None:
        found["width"] = (found.get("width") or height, height or found["width"])
    if (generator := found.get("generator")) is not None:
        if not hasattr(generator, "initial_seed"):
            raise UserError(
                f"cannot be a {type(generator).__name__}", "generator", "Give one torch.Generator"
            )
        found["generator"] = generator.initial_seed()
    for theirs, ours in _OF_DIFFUSERS.items():
        if (value := found.pop(theirs, None)) is not None:
            if found.get(ours) is not None:
                raise UserError(f"means the same as `{ours}`", theirs, "Give only one of them")
            found[ours] = value
    return found


def _value(name: str, value: Any) -> Any:
    if name in _LEAST_WHOLE:
        if not isinstance(value, numbers.Integral) or int(value) < _LEAST_WHOLE[name]:
            raise UserError(f"cannot be {value!r}", name, f"Give a whole number from {_LEAST_WHOLE[name]}")
        return int(value)
    if name in (*_WEIGHTS, *_POSITIVE):
        return _number(name, value)
    if name in ("negative_prompt", "level") and not isinstance(value, str):
        raise UserError(f"cannot be {value!r}", name, "Give a string")
    if name == "prompt_kind" and value not in get_args(PromptKind):
        raise UserError(f"cannot be {value!r}", name, f"Use one of {', '.join(get_args(PromptKind))}")
    return _aspect(value) if name == "aspect" else value


def _number(name: str, value: Any) -> float:
    if not isinstance(value, numbers.Real) or not math.isfinite(value):
        raise UserError(f"cannot be {value!r}", name, "Give a finite number")
    number = float(value)
    if number < 0 or (number == 0 and name in _POSITIVE) or (number > 1 and name == "top_p"):
        allowed = "from 0" if name in _WEIGHTS else "above 0" + ", up to 1" * (name == "top_p")
        raise UserError(f"cannot be {value!r}", name, f"Give a number {allowed}")
    return number


def _aspect(value: Any) -> tuple[int, int]:
    text = ":".join(map(str, value)) if isinstance(value, tuple | list) else str(value)
    if (found := re.fullmatch(r"([1-9][0-9]{0,4})[:x]([1-9][0-9]{0,4})", text)) is None:
        raise UserError(f"no aspect ratio {value!r}", "aspect", "Write width:height, such as 16:9")
    return int(found[1]), int(found[2])
