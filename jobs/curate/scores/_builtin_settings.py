"""The scores that come with nextscale, `target: builtin:<name>`: their options, and what runs them.

They run like any plug-in. But their options are typed, so that models are pinned and checked and files count
by their content, and a `version` stands for their source.
"""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights
from nextscale.jobs.curate.scores._licence_settings import COLUMN, UNKNOWN, Licence
from nextscale.jobs.sources.settings import _BlockList

PREFIX = "builtin:"

Input = Literal["image", "text", "file", "metadata"]


class Builtin(Section):
    """The `options` of a built-in score."""

    runs: ClassVar[str]
    """The class, as `module:Name`, that is built with these options in the plug-in's process."""
    version: ClassVar[str] = "1"
    """Raise it when the values change."""
    of: ClassVar[Input] = "image"
    limits: ClassVar[dict[str, float]] = {}
    """Its `min` and `max`, where the recipe states none."""
    label: ClassVar[str | None] = None
    """A column of texts next to the score. If there is one, the class returns (number, text) pairs."""


class _Classifier(Builtin):
    """The probability of a forbidden label, for the image of a record that has the highest."""

    runs = "nextscale.jobs.curate.scores._classifier:Classifier"
    limits: ClassVar[dict[str, float]] = {"max": 0.5}

    model: Annotated[str, Weights()]
    """An image classifier of transformers, or with `allowed` an image-text model such as SigLIP or CLIP."""
    forbidden: list[str] = Field(min_length=1)
    """The classifier's labels whose probabilities are added; with `allowed`, descriptions of images."""
    allowed: list[str] = Field(default=[])
    """For zero-shot classification: descriptions of the images to keep."""

    @model_validator(mode="after")
    def _labels_differ(self) -> Self:
        if both := sorted(set(self.forbidden) & set(self.allowed)):
            raise ValueError(f"{both[0]!r} is both forbidden and allowed")
        return self


class Unsafe(_Classifier):
    """`builtin:unsafe`: the probability that an image is not safe for work (NSFW)."""

    model: Annotated[str, Weights()] = "Falconsai/nsfw_image_detection"
    """An image classifier of transformers, or with `allowed` an image-text model such as SigLIP or CLIP."""
    forbidden: list[str] = Field(default=["nsfw"], min_length=1)
    """The classifier's labels whose probabilities are added; with `allowed`, descriptions of images."""


class Watermark(_Classifier):
    """`builtin:watermark`: the probability that an image has a visible watermark."""

    model: Annotated[str, Weights()] = "prithivMLmods/Watermark-Detection-SigLIP2"
    """An image classifier of transformers, or with `allowed` an image-text model such as SigLIP or CLIP."""
    forbidden: list[str] = Field(default=["Watermark"], min_length=1)
    """The classifier's labels whose probabilities are added; with `allowed`, descriptions of images."""


class Hashes(Builtin):
    """`builtin:hashes`: 1 if a file of the record is on a block list, else 0."""

    runs = "nextscale.jobs.curate.scores._hashes:BlockedHashes"
    of = "file"
    limits: ClassVar[dict[str, float]] = {"max": 0}

    path: Annotated[str, _BlockList, Weights("path")]
    """A file, or a folder of files, with one MD5, SHA-1, SHA-256 or perceptual hash in each line."""
    max_distance: int = Field(default=4, ge=0, le=16)
    """The Hamming distance, of 64 bits, up to which a perceptual hash matches."""


class Licences(Builtin):
    """`builtin:licence`: 1 if the record's licence is not allowed, else 0; and the column `licence`."""

    runs = "nextscale.jobs.curate.scores._licences:Unlicensed"
    of = "metadata"
    limits: ClassVar[dict[str, float]] = {"max": 0}
    label = COLUMN

    key: str | None = None
    """The key of the source's metadata that has the licence, with dots if it is nested; null: guessed."""
    default: Licence = UNKNOWN
    """The licence of records that neither state one nor are `declared`."""
    declared: dict[str, Licence] = Field(default={})
    """Licences of records that state none, by part of a mix, folder or file; the longest match counts."""
    allow: list[Licence] | None = Field(default=None, min_length=1)
    """The licences to keep; one without a version stands for all its versions. Null: all."""


BUILTINS: dict[str, type[Builtin]] = {
    "unsafe": Unsafe,
    "watermark": Watermark,
    "hashes": Hashes,
    "licence": Licences,
}


def builtin_of(target: object) -> type[Builtin] | None:
    """The options of a built-in target; None for any other.

    Raises:
        ValueError: there is no built-in score of that name.
    """
    if not isinstance(target, str) or not target.startswith(PREFIX):
        return None
    if (name := target.removeprefix(PREFIX)) not in BUILTINS:
        raise ValueError(f"{target!r} is not one of {', '.join(PREFIX + one for one in BUILTINS)}")
    return BUILTINS[name]
