"""The options and entry points of the scores that come with nextscale (`target: builtin:<name>`).

Built-in scores run like any plug-in, with two differences. Their options are typed, so that models are pinned
and checked, and files enter the fingerprint by their content. A `version` replaces the hash of their source
code.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section, Weights
from nextscale.jobs.benchmarks.decontamination.settings import Dataset
from nextscale.jobs.curate.redaction.settings import PHONE_CORRECTION, REGIONS, Regions
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN, Licence
from nextscale.jobs.ingest.sources.settings import _BlockList

PREFIX = "builtin:"

Input = Literal["image", "text", "file", "metadata"]


class Limits(Section):
    """The default `min` and `max` of a built-in score. They are a section, so that a home can keep them."""

    min: float | None = None
    max: float | None = None


class CountLimits(Limits):
    """The limits of a score that counts findings, of which a record may have none."""

    max: float | None = 0.0


class FractionLimits(Limits):
    """The limits of a probability or a fraction."""

    max: float | None = 0.5


class WatermarkLimits(Limits):
    """The limits for the default watermark classifier, which gives most clean photos more than 0.5."""

    max: float | None = 0.94


class LanguageLimits(Limits):
    """The limits of the confidence that a text is in an allowed language."""

    min: float | None = 0.01


class Builtin(Section):
    """The base class for the `options` of a built-in score, which also names the score's implementation."""

    runs: ClassVar[str]
    """The implementation, as `module:Name`, which receives these options in the plug-in's process."""
    version: ClassVar[str] = "1"
    """The score's version. Increase it when the computed values change and stored values must not be reused.
    """
    corrections: ClassVar[tuple[str, ...]] = ()
    """A note for each fix of this built-in score's computation, oldest first.

    Each note raises the version of the score's asset. Stored scores stay in use until they are rebuilt.
    """
    of: ClassVar[Input] = "image"
    limits: ClassVar[type[Limits]] = Limits
    """The score's default `min` and `max`, which apply unless the recipe sets them."""
    label: ClassVar[str | None] = None
    """The name of a text column stored next to the score. If set, the scorer returns (number, text) pairs."""

    @classmethod
    def choose_limits(cls, _options: object, /) -> type[Limits]:
        """Return the default limits that suit a score's options, which may not be validated yet."""
        return cls.limits


class _Classifier(Builtin):
    """The options of a score that is the highest probability of a forbidden label among a record's images."""

    runs = "nextscale.jobs.curate.scores.classifier:Classifier"
    limits = FractionLimits

    model: Annotated[str, Weights()]
    """A transformers image classifier or, with `allowed`, an image-text model such as SigLIP or CLIP."""
    forbidden: list[str] = Field(min_length=1)
    """The labels to reject, whose probabilities are summed. With `allowed`: descriptions of images."""
    allowed: list[str] = Field(default=[])
    """Descriptions of the images to keep. Setting them switches to zero-shot classification."""

    @model_validator(mode="after")
    def _labels_differ(self) -> Self:
        if both := sorted(set(self.forbidden) & set(self.allowed)):
            raise ValueError(f"{both[0]!r} is both forbidden and allowed")
        return self


class Unsafe(_Classifier):
    """`builtin:unsafe`: the probability that an image is not safe for work (NSFW)."""

    model: Annotated[str, Weights()] = "Falconsai/nsfw_image_detection"
    """A transformers image classifier or, with `allowed`, an image-text model such as SigLIP or CLIP."""
    forbidden: list[str] = Field(default=["nsfw"], min_length=1)
    """The labels to reject, whose probabilities are summed. With `allowed`: descriptions of images."""


class Watermark(_Classifier):
    """`builtin:watermark`: the probability that an image has a visible watermark."""

    model: Annotated[str, Weights()] = "prithivMLmods/Watermark-Detection-SigLIP2"
    """A transformers image classifier or, with `allowed`, an image-text model such as SigLIP or CLIP."""
    forbidden: list[str] = Field(default=["Watermark"], min_length=1)
    """The labels to reject, whose probabilities are summed. With `allowed`: descriptions of images."""

    @classmethod
    def choose_limits(cls, options: object, /) -> type[Limits]:
        """Return the limits that were measured for the default model, unless the options name another."""
        default = cls.model_fields["model"].default
        model = (
            options.get("model", default) if isinstance(options, dict) else getattr(options, "model", default)
        )
        return WatermarkLimits if str(model).partition("@")[0] == default else cls.limits


class Hashes(Builtin):
    """`builtin:hashes`: 1 if a file of the record is on a block list, else 0. It applies to all families."""

    runs = "nextscale.jobs.curate.scores.blocked_hashes:BlockedHashes"
    of = "file"
    limits = CountLimits

    path: Annotated[str, _BlockList, Weights("path")]
    """The block list: a file or folder of files with one MD5, SHA-1, SHA-256 or perceptual hash per line."""
    max_distance: int = Field(default=4, ge=0, le=16)
    """The maximum Hamming distance, out of 64 bits, at which a perceptual hash matches."""


class Licences(Builtin):
    """`builtin:licence`: 1 if the record's licence is not allowed, else 0. It adds the column `licence`."""

    runs = "nextscale.jobs.curate.scores.licences:Unlicensed"
    of = "metadata"
    corrections = (
        "more spellings of licences are recognised",
        "spellings such as CC_BY_4_0 are recognised, and IGO and country ports keep their names",
    )
    limits = CountLimits
    label = COLUMN

    key: str | None = None
    """The metadata key that holds the licence, with dots if it is nested. Null: common keys are tried."""
    default: Licence = UNKNOWN
    """The licence assumed for records that state no licence and are not covered by `declared`."""
    declared: dict[str, Licence] = Field(default={})
    """The licence to assume for records that state none, keyed by a prefix of the records' names.

    A key names a part of a `mix` source, a folder or a file. The longest matching key wins.
    """
    allow: list[Licence] | None = Field(default=None, min_length=1)
    """The licences to keep. A name covers its ports and, without a version, all versions. Null: keep all."""


class Language(Builtin):
    """`builtin:language`: the confidence, from 0 to 1, that a text is in an allowed language.

    At 0.5, the best allowed language and the best other language are equally likely. The score also adds the
    column `language`.
    """

    runs = "nextscale.jobs.curate.scores.language:Identifier"
    of = "text"
    corrections = (
        "names of several words do not make a caption foreign",
        "a caption is foreign only on clear evidence, not for its dishes, species or places",
    )
    limits = LanguageLimits
    label = "language"

    allow: list[Annotated[str, Field(pattern="^[a-z]{2,3}$")]] = Field(default=["en"], min_length=1)
    """The languages to keep, as ISO 639 codes."""


class Personal(Builtin):
    """`builtin:personal`: the number of e-mail addresses and phone numbers in a text."""

    runs = "nextscale.jobs.curate.redaction.apply:count_personal"
    of = "text"
    corrections = (PHONE_CORRECTION, "code such as `git@host.org:repo` is not taken for an address")
    limits = CountLimits

    regions: Regions = REGIONS
    """Countries (ISO 3166) whose phone numbers are also recognised without a calling code."""


class Overlap(Builtin):
    """`builtin:benchmarks`: a record's overlap with benchmark items, for decontamination.

    The score is 1 for a copy of a benchmark's image. Otherwise it is the largest fraction of a benchmark
    prompt that the text contains. It also adds the column `overlaps`, which names the benchmark and the item.
    """

    of = "file"  # This score has a job of its own, so it does not set `runs`.
    limits = FractionLimits
    label = "overlaps"

    skip: list[str] = Field(default=[])
    """The recipe's benchmarks or lmms-eval tasks to leave out of the comparison."""
    datasets: dict[Annotated[str, Field(pattern=r"^\w+(-\w+)*$")], Dataset] = Field(default={})
    """Further benchmark datasets to compare with, by name. Each lmms-eval task needs an entry with its name,
    unless the task is skipped.
    """
    prompts: bool = True
    """Whether the records' texts are compared with the benchmarks' prompts."""
    images: bool = True
    """Whether the records' images are compared with the benchmarks' images."""
    ngram: int = Field(default=8, ge=2, le=64)
    """The number of consecutive words that a text must share with a prompt to count as overlapping."""
    max_distance: int = Field(default=10, ge=0, le=32)
    """The maximum Hamming distance, out of 64 bits, between the perceptual hashes of two images whose colours
    and details are then compared.
    """

    def among(self, benchmarks: Mapping[str, Any]) -> dict[str, Dataset | None]:
        """Return the datasets to compare records with, by name, given the recipe's benchmarks.

        The value None means that the items are in the asset `prompts/<name>`.

        Raises:
            ValueError: a benchmark would be left out without being skipped, or there is nothing to compare
                with.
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
    """Return the options class of a `builtin:<name>` target, or None for any other target.

    Raises:
        ValueError: there is no built-in score of that name.
    """
    if not isinstance(target, str) or not target.startswith(PREFIX):
        return None
    if (name := target.removeprefix(PREFIX)) not in BUILTINS:
        raise ValueError(f"{target!r} is not one of {', '.join(PREFIX + one for one in BUILTINS)}")
    return BUILTINS[name]
