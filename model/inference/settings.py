"""Describe a trained model that is to be loaded for generation, and its sampling settings."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pydantic import Field, create_model

from nextscale.infra.config.section import Section
from nextscale.model.diffusion.settings import Refiner
from nextscale.model.exports.folders import FOLDERS, ModelFolders
from nextscale.model.levels import FrameLevel
from nextscale.model.transformer.generation.sampling_options import DEFAULTS, OPTIONS, TYPES, SamplingOptions

_ALWAYS_RECORDED = {
    *("guidance", "final_guidance", "image_guidance", "unguided_scales"),
    *("temperature", "final_temperature", "top_k", "top_p"),
}


def _with_sampling_keys(section: type[Section]) -> type[Section]:
    """Add a key for each sampling option to a section, with the option's type, bounds, default and help."""
    keys: dict[str, Any] = {}
    for name, option in OPTIONS.items():
        default = DEFAULTS[name]
        field = Field(default, description=option.description, **option.bounds)
        keys[name] = (TYPES[name] | None if default is None else TYPES[name], field)
    return create_model(
        section.__name__, __base__=section, __module__=__name__, __doc__=section.__doc__, **keys
    )


@_with_sampling_keys
class Sampling(Section):
    """Sampling settings for images and text."""

    # Type checkers must see the keys that the code uses as attributes. Other options need no line here.
    guidance: float = SamplingOptions.guidance
    final_guidance: float | None = SamplingOptions.final_guidance
    image_guidance: float | None = SamplingOptions.image_guidance
    unguided_scales: int = SamplingOptions.unguided_scales
    temperature: float = SamplingOptions.temperature
    final_temperature: float | None = SamplingOptions.final_temperature
    top_k: int = SamplingOptions.top_k
    top_p: float = SamplingOptions.top_p
    text_temperature: float | None = SamplingOptions.text_temperature
    skipped_scales: int = SamplingOptions.skipped_scales
    edit_guidance: float | None = SamplingOptions.edit_guidance

    def describe(self) -> dict[str, Any]:
        """Return the settings for a sample's provenance.

        Other options are left out at their defaults, so that a new option lets a folder of samples resume.
        """
        return self.model_dump(mode="json", include=_ALWAYS_RECORDED) | self.model_dump(
            mode="json", exclude_defaults=True
        )


@dataclass(frozen=True)
class Trained:
    """A description of a trained model: its weight folders, resolution levels and default sampling."""

    name: str
    transformer: str
    tokenizer: str
    level: str
    levels: dict[str, FrameLevel]
    text_tokenizer: str
    sampling: Sampling
    words: list[str] | None = None
    """The vocabulary of the model's training texts, if it is known, for warnings about unknown words."""
    refiner: Refiner | None = None
    """The model's diffusion decoder, if it has one."""
    families: list[str] | None = None
    """The data families (task types) that the model was trained on, if they are known."""
    folders: ModelFolders = FOLDERS
    """The way from `transformer`, `tokenizer` and the refiner's weights to their files."""
