"""Declare the sampling options: the name, type, bounds, default and help text of each.

The recipe's `sampling` sections, the flags of `nextscale generate`, the fields of the server's requests and
the keywords in `nextscale.Options` are all derived from `OPTIONS`. This module imports neither torch nor
pydantic, because `nextscale --help` loads it.
"""

from __future__ import annotations

import operator
from dataclasses import dataclass, fields
from typing import Annotated, Any, Literal, get_args, get_type_hints

Branch = Literal["everything", "images", "nothing"]
"""A branch of classifier-free guidance, named by the part of the context that it is conditioned on."""

_MAX_GUIDANCE = 1e15
"""The cap on the guidance scale, which keeps the logits finite in fp32."""

_BOUND_WORDS = {"ge": "from", "gt": "above", "le": "up to"}


class Option:
    """The help and the bounds of a field of `SamplingOptions`, which must be an int or a float.

    Args:
        description: the help text, which must suit a flag, a keyword, a request field and a recipe key.
        for_text: whether the option applies to text instead of images.
        bounds: `ge`, `gt` and `le`, as in pydantic.
    """

    def __init__(self, description: str, *, for_text: bool = False, **bounds: float) -> None:
        self.description, self.for_text = description, for_text
        self.bounds: dict[str, Any] = bounds

    def allows(self, value: float) -> bool:
        """Return whether a number is within the bounds."""
        return all(getattr(operator, relation)(value, bound) for relation, bound in self.bounds.items())

    def describe_range(self) -> str:
        """Return the bounds in words, such as `above 0, up to 1`."""
        return ", ".join(f"{_BOUND_WORDS[relation]} {bound:g}" for relation, bound in self.bounds.items())


@dataclass(frozen=True)
class SamplingOptions:
    """The options for sampling the codes of an image, and the temperature of text.

    With only text as context, logits are unconditional + guidance * (conditional - unconditional), divided by
    the temperature; a guidance of 1 has no effect. If the context has images, too, an additional branch sees
    only the images, and `image_guidance` sets their weight (see `branch_weights`).

    Guidance and temperature change linearly from the first scale to the last: coarse codes decide what an
    image shows, and fine codes fill in the details. `top_k` keeps the most likely codes, and `top_p` the
    fewest codes with this total probability. `skipped_scales` does not change the codes of the remaining
    scales, and is ignored if the document may continue after the image.

    Add a new option at the end, with a default that preserves the current behaviour.
    """

    guidance: Annotated[float, Option("Classifier-free guidance (CFG) scale; 1 means no guidance.", ge=0)] = (
        2.0
    )
    final_guidance: Annotated[
        float | None,
        Option(
            "CFG scale at the finest scale, linear from `guidance` at the coarsest; if unset, constant.", ge=0
        ),
    ] = None
    image_guidance: Annotated[
        float | None,
        Option("CFG scale of input images, as in edits; if unset, the same as the prompt's.", ge=0),
    ] = None
    unguided_scales: Annotated[
        int, Option("How many of the finest scales are sampled without guidance, at half the cost.", ge=0)
    ] = 0
    temperature: Annotated[
        float,
        Option(
            "Sampling temperature of image codes; higher is more varied, and 0 is greedy at every scale. "
            "A request for text alone applies it to the text.",
            ge=0,
        ),
    ] = 1.0
    final_temperature: Annotated[
        float | None,
        Option(
            "Temperature at the finest scale, linear from `temperature` at the coarsest; if unset, constant.",
            gt=0,
        ),
    ] = None
    top_k: Annotated[int, Option("Top-k sampling of image codes; 0 and -1 keep all.", ge=-1)] = 0
    top_p: Annotated[float, Option("Nucleus (top-p) sampling of image codes; 1 keeps all.", gt=0, le=1)] = 1.0
    skipped_scales: Annotated[
        int,
        Option(
            "How many of the finest scales are left out: faster, with less detail. "
            "Interleaved documents keep all scales.",
            ge=0,
        ),
    ] = 0
    text_temperature: Annotated[
        float | None,
        Option("Sampling temperature of text; 0 is greedy. If unset, it is 1.", for_text=True, ge=0),
    ] = None
    edit_guidance: Annotated[
        float | None,
        Option(
            "CFG scale of the prompt at every scale if there is an input image, as in edits; "
            "if unset, `guidance` and `final_guidance` apply.",
            ge=0,
        ),
    ] = None

    def __post_init__(self) -> None:
        for name, option in OPTIONS.items():
            if (value := getattr(self, name)) is not None and not option.allows(value):
                raise ValueError(f"sampling options out of range: {name} must be {option.describe_range()}")

    @property
    def keeps_all_codes(self) -> bool:
        """Whether every code can be sampled, which log-probabilities and therefore GRPO require."""
        return self.top_k <= 0 and self.top_p == 1 and self.temperature_at(1.0) > 0

    @property
    def temperature_of_text(self) -> float:
        """The temperature for sampling text: `text_temperature`, or 1 if that is unset."""
        return 1.0 if self.text_temperature is None else self.text_temperature

    def temperature_at(self, progress: float) -> float:
        """Return the sampling temperature at a scale, given its progress from 0 (first) to 1 (last scale)."""
        if self.temperature == 0:  # A request for greedy decoding overrides the model's `final_temperature`.
            return 0.0
        return _interpolate(self.temperature, self.final_temperature, progress)

    def branch_weights(self, scale: int, scales: int, reads_images: bool) -> dict[Branch, float]:
        """Return the weight of each guidance branch in the logits of a scale, omitting zero weights.

        `scale` runs from 1 to `scales`. The branches see everything, only the images, or nothing. They are
        weighted as in InstructPix2Pix (arXiv 2211.09800, eq. 3): nothing + image_guidance * (images -
        nothing) + guidance * (everything - images).
        """
        if scale > scales - self.unguided_scales:
            return {"everything": 1.0}
        guidance = _interpolate(self.guidance, self.final_guidance, scale_progress(scale, scales))
        if reads_images and self.edit_guidance is not None:
            guidance = self.edit_guidance
        images = guidance if self.image_guidance is None or not reads_images else self.image_guidance
        guidance, images = min(guidance, _MAX_GUIDANCE), min(images, _MAX_GUIDANCE)
        weights: dict[Branch, float] = {
            "everything": guidance, "images": images - guidance, "nothing": 1.0 - images
        }  # fmt: skip
        return {branch: weight for branch, weight in weights.items() if weight}


_NUMBER_TYPES: dict[Any, type] = {int: int, int | None: int, float: float, float | None: float}
_HINTS = get_type_hints(SamplingOptions, include_extras=True)

OPTIONS: dict[str, Option] = {name: get_args(hint)[1] for name, hint in _HINTS.items()}
"""The help text and the bounds of each sampling option, keyed by its name."""
TYPES: dict[str, type] = {name: _NUMBER_TYPES[get_args(hint)[0]] for name, hint in _HINTS.items()}
"""The type (int or float) of each sampling option, ignoring whether it may be None."""
DEFAULTS: dict[str, Any] = {field.name: field.default for field in fields(SamplingOptions)}
"""The default of each option. Only an option whose default is None may be set to None."""


def scale_progress(scale: int, scales: int) -> float:
    """Map a scale's number, from 1 to `scales`, linearly to 0 for the first scale and 1 for the last."""
    return (scale - 1) / max(1, scales - 1)


def _interpolate(first: float, last: float | None, progress: float) -> float:
    return first + ((first if last is None else last) - first) * progress
