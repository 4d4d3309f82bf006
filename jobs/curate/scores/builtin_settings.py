"""The scores that come with nextscale, `target: builtin:<name>`: their options, and what runs them.

They run like any plug-in. But their options are typed, so that models are pinned and checked and files count
by their content, and a `version` stands for their source.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, Weights
from nextscale.jobs.benchmarks.decontamination.settings import Dataset
from nextscale.jobs.curate.redaction.settings import REGIONS, Regions
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN, Licence
from nextscale.jobs.sources.settings import _BlockList

PREFIX = "builtin:"

Input = Literal["image", "text", "file", "metadata"]


class Builtin(Section):
    """The `options` of a built-in score."""

    runs: ClassVar[str]
    """The class, as `module:Name`, that is built with these options in the plug-in's process."""
    version: ClassVar[str] = "1"
    """Raise it when the values change, and stored ones must not be used."""
    corrected: ClassVar[str] = ""
    """What has changed since 0.2.0, whose values stay in use until they are rebuilt."""
    of: ClassVar[Input] = "image"
    limits: ClassVar[dict[str, float]] = {}
    """Its `min` and `max`, where the recipe states none."""
    label: ClassVar[str | None] = None
    """A column of texts next to the score. If there is one, the class returns (number, text) pairs."""


class _Classifier(Builtin):
    """The probability of a forbidden label, for the image of a record that has the highest."""

    runs = "nextscale.jobs.curate.scores.classifier:Classifier"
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

    runs = "nextscale.jobs.curate.scores.blocked_hashes:BlockedHashes"
    of = "file"
    limits: ClassVar[dict[str, float]] = {"max": 0}

    path: Annotated[str, _BlockList, Weights("path")]
    """A file, or a folder of files, with one MD5, SHA-1, SHA-256 or perceptual hash in each line."""
    max_distance: int = Field(default=4, ge=0, le=16)
    """The Hamming distance, of 64 bits, up to which a perceptual hash matches."""


class Licences(Builtin):
    """`builtin:licence`: 1 if the record's licence is not allowed, else 0; and the column `licence`."""

    runs = "nextscale.jobs.curate.scores.licences:Unlicensed"
    of = "metadata"
    corrected = "more spellings of licences are recognised"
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


class Language(Builtin):
    """`builtin:language`: from 0 to 1, how much likelier an allowed language is than any other; 0.5 is a tie.
    It also gives the column `language`."""

    runs = "nextscale.jobs.curate.scores.language:Identifier"
    of = "text"
    corrected = "names of several words do not make a caption foreign"
    limits: ClassVar[dict[str, float]] = {"min": 0.01}
    label = "language"

    allow: list[Annotated[str, Field(pattern="^[a-z]{2,3}$")]] = Field(default=["en"], min_length=1)
    """The languages to keep, as codes of ISO 639."""


class Personal(Builtin):
    """`builtin:personal`: the number of e-mail addresses and phone numbers in a text."""

    runs = "nextscale.jobs.curate.redaction.apply:count_personal"
    of = "text"
    limits: ClassVar[dict[str, float]] = {"max": 0}

    regions: Regions = REGIONS
    """Countries (ISO 3166) whose phone numbers are also recognised without a calling code."""


class Overlap(Builtin):
    """`builtin:benchmarks`: 1 for a copy of a benchmark's image, else the largest share of a benchmark's
    prompt that the text has. It also gives the column `overlaps`, which names the benchmark and the item."""

    of = "file"  # it has a job of its own, and so no `runs`
    limits: ClassVar[dict[str, float]] = {"max": 0.5}
    label = "overlaps"

    skip: list[str] = Field(default=[])
    """Benchmarks of the recipe, or tasks of lmms-eval, to leave out."""
    datasets: dict[Annotated[str, Field(pattern=r"^\w+(-\w+)*$")], Dataset] = Field(default={})
    """Further benchmarks, by name. Each task of lmms-eval needs one of its name, unless it is skipped."""
    prompts: bool = True
    """Whether texts are compared."""
    images: bool = True
    """Whether images are compared."""
    ngram: int = Field(default=8, ge=2, le=64)
    """Consecutive words that a text must share with a prompt."""
    max_distance: int = Field(default=10, ge=0, le=32)
    """The Hamming distance, of 64 bits, up to which colours and details of two images are compared."""

    def among(self, benchmarks: Mapping[str, Any]) -> dict[str, Dataset | None]:
        """What is compared with, given the recipe's benchmarks; None stands for `prompts/<name>`.

        Raises:
            ValueError: a benchmark would be left out without being skipped, or there is none.
        """
        tasks = {name: getattr(one, "tasks", ()) for name, one in benchmarks.items()}
        if unknown := sorted(set(self.skip).difference(tasks, *tasks.values())):
            raise ValueError(f"`skip` names {unknown[0]!r}; benchmarks are {', '.join(tasks) or 'none'}")
        used = {name: some for name, some in tasks.items() if name not in self.skip}
        for name, some in used.items():
            if missing := [task for task in some if task not in (*self.datasets, *self.skip)]:
                what = f"only lmms-eval has the items of {missing[0]} in benchmarks.{name}"
                raise ValueError(
                    f"{what}. Add `datasets: {{{missing[0]}: {{path: ...}}}}`, or `skip: [{name}]`"
                )
            if not some and name in self.datasets:
                raise ValueError(f"datasets.{name} has the name of a benchmark. Choose another name")
        found = {name: None for name, some in used.items() if not some} | self.datasets
        if not found or not (self.prompts or self.images):
            raise ValueError(
                "there is nothing to compare with. Add `benchmarks` to the recipe, or `datasets`"
            )
        return found


BUILTINS: dict[str, type[Builtin]] = {
    "unsafe": Unsafe,
    "watermark": Watermark,
    "hashes": Hashes,
    "licence": Licences,
    "language": Language,
    "personal": Personal,
    "benchmarks": Overlap,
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
