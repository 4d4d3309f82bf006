"""Define the recipe's `fit` section, which says how the recipe adapts to a machine and to its data.

`pipelines/workspace/recipes/fit.py` applies the section. The recipe that results has the fitted values and
no `fit`.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from typing import Annotated, Any, Literal, Self

from pydantic import BeforeValidator, Field, JsonValue, model_validator

from nextscale.infra.config.safe_yaml import convert_unquoted
from nextscale.infra.config.section import Section
from nextscale.infra.families import Family
from nextscale.infra.families import JoiningFamily as JoiningFamily

THREADS = "$threads"
"""A rule's placeholder for the number of threads that suits a small training on the smallest machine."""

GPUS = "$gpus"
"""A rule's placeholder for the number of GPUs of all machines together."""

READINGS = "$readings"
"""A rule's placeholder for the `tokens.views.count` or `packing.max_packs` that the stages' readings need."""

_FOLLOWS_READINGS = r"tokens\.views\.count|stages\.[^.]+\.packing\.max_packs"

Side = Annotated[int, Field(ge=1, le=2**14)]


def _parse_settings(settings: Any) -> Any:
    for key in map(str, settings if isinstance(settings, dict) else ()):
        if settings.get(key) == READINGS and not re.fullmatch(_FOLLOWS_READINGS, key):
            raise ValueError(f"{READINGS} is only for tokens.views.count and stages.NAME.packing.max_packs")
        if not all(key.split(".")):
            raise ValueError(f"{key!r} is not of the form key.subkey")
        if key.partition(".")[0] in ("fit", "format"):
            raise ValueError(f"a fit cannot set {key!r}")
    return convert_unquoted(settings)


class FitConditions(Section):
    """The conditions of a rule, which must all hold."""

    pixels: list[Side] | None = None
    """The chosen image size must be one of these."""
    device: Literal["cpu", "cuda"] | None = None
    """The trainings must run on this device."""
    cluster: bool | None = None
    """Whether a cluster (`launcher: ray_jobs` or `RAY_ADDRESS`) must run the jobs, or must not."""
    min_gpus: int | None = Field(default=None, ge=1)
    """The machines must have at least this many GPUs together."""
    remote_gpus: bool = False
    """If true, the rule applies only to a cluster whose GPUs a job must ask for with `device: cuda`.

    That holds if an autoscaler has yet to start some of them, or if the job server's head node has none.
    """
    cpu_bf16: bool = False
    """Whether the jobs must run on this machine's CPU, and that CPU must have native bf16 instructions."""
    min_images: int | None = Field(default=None, ge=1)
    """The source `t2i` must have at least this many images."""
    min_records: int | None = Field(default=None, ge=1)
    """The sources with images or videos must have at least this many records together."""
    has_images: bool = False
    """If true, the rule applies only if some source has images or videos, and not only text."""
    model: str | None = None
    """This Hugging Face model must be cached, or available for download."""
    raft_unavailable: bool = False
    """If true, the rule applies only if there are videos, and RAFT's published weights cannot be obtained."""


class FitRule(Section):
    """Settings that a fit applies under some conditions."""

    when: FitConditions = FitConditions()
    assumes: list[str] = Field(default=[])
    """The dotted keys from which the rule's values are derived. If you change one, the rule is left out."""
    values: Annotated[dict[str, JsonValue], BeforeValidator(_parse_settings)]
    """The settings, by the dotted keys of `--set`. `stages.*.KEY` sets a key in every stage of the file.

    `$threads` stands for the number of cores, up to four, and `$gpus` for the number of GPUs. If `$gpus` is
    the `workers` of a stage, of `tokenizer` or of `reinforcement`, the fit also splits that training's batch
    among the GPUs. `$readings` lowers `tokens.views.count` to the number of times that an image is read, or
    sets a stage's `packing.max_packs` to the number of packs that are read.
    """
    mixture: dict[Family, Annotated[float, Field(gt=0)]] = Field(default={})
    """The mixture weights by family, which override the weights in `fit.mixture` while the rule applies."""


class FittedSource(Section):
    """How a family joins the training once its source is set."""

    curation: Annotated[dict[str, JsonValue], BeforeValidator(convert_unquoted)] = Field(default={})
    """The family's section of `curation`."""
    beside_images: bool = False
    """Whether the family also joins if there are captioned images. Otherwise it joins only without them."""


class RecipeChoice(Section):
    """Two shipped recipes, of which a home runs the one that suits its data and its settings."""

    base: str
    """The recipe that continues a base model."""
    scratch: str
    """The recipe that trains from scratch."""
    scratch_from: int = Field(ge=1)
    """The number of records with images or videos from which a new home trains from scratch."""
    assumes: list[str] = Field(default=[])
    """The dotted keys that the base model decides. If you change one, the home trains from scratch."""


class RecipeNeeds(Section):
    """The data and hardware that a recipe needs to be of use, and the alternative for a project with less."""

    min_records: int = Field(ge=1)
    """The number of records with images or videos below which a new fit warns, as it does without a GPU."""
    instead: str
    """The sentence that ends the warning, and says what to use instead."""


class FitSection(Section):
    """The rules that adapt a recipe to the machine, the data and the base model: docs/reference/fit.md."""

    pixels: list[Side] = Field(default=[], max_length=16)
    """The image sizes, in pixels per side, among which a new home chooses. `--fit` names one of them."""
    max_cpu_pixels: Side | None = None
    """The largest size that is chosen without a GPU. Null: no limit."""
    gpus_for_pixels: dict[Side, Annotated[int, Field(ge=1)]] = Field(default={})
    """The number of GPUs from which a size is chosen, such as `{512: 16}`. `--fit` can name it with fewer."""
    assumes: list[str] = Field(default=[])
    """The dotted keys from which all rules are derived. If you change one, the recipe runs as written."""
    rules: dict[str, FitRule] = Field(default={}, max_length=100)
    """The rules by name. Those whose conditions hold in a new home are applied in this order."""
    recommendations: bool = False
    """Whether to apply the settings that `model.pretrained` recommends for the stage `finetune`."""
    pad: bool = False
    """Whether to set `pad` in the level of each stage, even if the level comes from `model.pretrained`."""
    sources: dict[JoiningFamily, FittedSource | None] = Field(default={})
    """The families that join every stage's mixture once their source is set. `sources.t2i` may be null."""
    mixture: dict[Family, Annotated[float, Field(gt=0)]] = Field(default={})
    """The weight of each family in every stage, if the family has data. Any source may then be left out.

    Without `sources.t2i`, the steps that need its captions are switched off.
    """
    stage_families: dict[str, Annotated[list[Family], Field(min_length=1)]] = Field(default={})
    """The families of `mixture` to which a stage is limited, by stage: `{alignment: [t2i, understanding]}`.

    If none of them has data, the stage trains on the other families with images, or else on all.
    """
    needs: RecipeNeeds | None = None
    """The warning that the recipe needs more data or a GPU, and what to use instead; null: no warning."""
    source_defaults: dict[Family, Annotated[dict[str, JsonValue], BeforeValidator(convert_unquoted)]] = Field(
        default={}
    )
    """Default keys for the sources, by family, such as `{subject: {one_subject_per_folder: true}}`.

    They need `mixture`, and apply only to a source that is set and is a plain folder or a folder of edits.
    """
    choose: RecipeChoice | None = None
    """The recipes between which this file chooses. The file then has no other key but `format` and `name`."""

    @property
    def has_choices(self) -> bool:
        """Whether a new home makes choices that it then keeps: an image size, or the rules that apply."""
        return bool(self.pixels or self.rules)

    def expand_stages(self, stages: Collection[str]) -> Self:
        """Return the section with a key for each of the stages in place of every `stages.*.KEY`."""

        def expand(rule: FitRule) -> FitRule:
            values = {
                key.replace("*", stage, 1): value
                for key, value in rule.values.items()
                for stage in (stages if key.startswith("stages.*.") else ["*"])
            }
            return rule.model_copy(update={"values": values})

        return self.model_copy(update={"rules": {name: expand(rule) for name, rule in self.rules.items()}})

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.pixels and min(self.pixels) in self.gpus_for_pixels:
            raise ValueError("gpus_for_pixels leaves no size for a small machine")
        if not self.pixels and any(rule.when.pixels for rule in self.rules.values()):
            raise ValueError("rules for an image size need `pixels`, the image sizes to choose from")
        if self.pixels and self.max_cpu_pixels and self.max_cpu_pixels < min(self.pixels):
            raise ValueError("max_cpu_pixels is below every size in `pixels`")
        if self.mixture and self.sources:
            raise ValueError("`mixture` and `sources` both decide the mixture: keep one of them")
        return self
