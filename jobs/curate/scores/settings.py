"""The recipe sections for plug-ins that compute scores or captions, and the settings of their stages."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Annotated, Any, Self

from pydantic import (
    AfterValidator,
    Field,
    JsonValue,
    ValidationInfo,
    field_serializer,
    field_validator,
    model_validator,
)

from nextscale.infra.config.section import Section
from nextscale.infra.families import SOURCE_SPECS, SPECS, TEXT_ONLY
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.curate.scores.builtin_settings import (
    Builtin,
    Hashes,
    Input,
    Licences,
    Overlap,
    _Classifier,
    builtin_of,
)
from nextscale.jobs.ingest.sources.settings import Source

CAPTIONER = "t2i/described"
"""The key of the asset that stores the captions which a plug-in writes."""

_PREFIX = "score_"

_COMMON = (
    "text_change text_doubt text_before "
    "sample_id source status reason detail stage shard unit subset part bytes sha256 truth metadata row kept "
    "caption caption_problem group parent parents duplicate_of offset licence hosts blurred_faces "
    "language overlaps"
)

_RESERVED_SUFFIXES = ("duplicate", "_failed", "_died", "_error", "_fetched", "_unreachable")
"""The suffixes that a score's name may not have, because reasons with them mean a duplicate or an error."""


class Bounds(Section):
    """The inclusive lower and upper limits within which a score must lie for its record to be kept."""

    min: float | None = None
    """The lowest score that is kept. Null: no lower limit."""
    max: float | None = None
    """The highest score that is kept. Null: no upper limit."""

    @model_validator(mode="after")
    def _admit_something(self) -> Self:
        if self.min is not None and self.max is not None and self.min > self.max:
            raise ValueError(f"min is above max: {self.min:g} and {self.max:g}")
        return self


class PerRecord(Plugin):
    """A plug-in that is called with a list of images or texts, and returns one value for each."""

    options: dict[str, JsonValue] = Field(default={}, validate_default=True)
    """Keyword arguments of the plug-in, or the options of a `builtin:` target."""
    of: Input | None = None
    """The kind of input that the plug-in gets. Null: images, or texts in `text` and `understanding`."""
    batch_size: int = Field(default=16, ge=1)
    """The maximum number of items per call of the plug-in."""
    workers: int | None = Field(default=None, ge=1)
    """The number of parallel workers. Null: one per core, or as many as fit on the GPUs."""

    @model_validator(mode="before")
    @classmethod
    def _with_code(cls, values: Any, info: ValidationInfo) -> Any:
        """Fill in a built-in score's input kind and default limits, or find the code of any other plug-in."""
        if not isinstance(values, dict) or not (builtin := builtin_of(values.get("target"))):
            return super()._with_code(values, info)  # type: ignore[operator]
        if values.get("of") not in (None, builtin.of):
            raise ValueError(f"{values['target']} always uses `of: {builtin.of}`. Remove `of`")
        defaults = builtin.choose_limits(values.get("options")).model_validate({}, context=info.context)
        limits = defaults.model_dump(exclude_none=True) if issubclass(cls, Bounds) else {}
        return limits | values | {"of": builtin.of, "code": None}

    @field_validator("options", mode="wrap")
    @classmethod
    def _typed(cls, options: Any, handler: Any, info: ValidationInfo) -> Any:
        if not (builtin := builtin_of(info.data.get("target"))):
            return handler(options)
        if isinstance(options, dict) and (unknown := sorted(set(options) - set(builtin.model_fields))):
            raise ValueError(
                f"unknown option {unknown[0]!r}. Known options: {', '.join(builtin.model_fields)}"
            )
        if not options and (needed := [k for k, one in builtin.model_fields.items() if one.is_required()]):
            raise ValueError(f"{needed[0]!r} is missing. Add it")
        return builtin.model_validate(options, context=info.context)

    @field_serializer("options")
    def _as_json(self, options: Any) -> Any:
        return options.model_dump(mode="json") if isinstance(options, Builtin) else options

    @property
    def _builtin(self) -> Builtin | None:
        """The typed options if the target is a built-in score, otherwise None."""
        options: object = self.options
        return options if isinstance(options, Builtin) else None

    @property
    def _is_builtin(self) -> bool:
        return self._builtin is not None

    @property
    def _label(self) -> str | None:
        """The name of the text column that a built-in score stores next to its number, if any."""
        return self._builtin.label if self._builtin else None

    def _runnable(self) -> Plugin:
        """Return the plug-in for a `Host` to load, resolving a `builtin:` target to its implementation."""
        if self._builtin is None:
            return self
        known = {"target": self._builtin.runs, "options": self._builtin.model_dump(mode="json")}
        return self.as_compared().model_copy(update=known | {"gpus": self.gpus, "timeout": self.timeout})

    @property
    def identity(self) -> str:
        """A readable description of the plug-in's identity in fingerprints, such as target and version."""
        return f"{self.target}, version {self.as_compared().version}" if self._builtin else super().identity

    def as_compared(self) -> Self:
        """Return a copy with only the settings that determine the plug-in's results, for fingerprints."""
        version = ".".join(filter(None, (self._builtin.version if self._builtin else None, self.version)))
        return super().as_compared().model_copy(update={"workers": None, "version": version or self.version})


class Score(PerRecord, Bounds):
    """A built-in score (`target: builtin:<name>`) or a plug-in that returns numbers. Records beyond its
    limits are rejected, with its name as the reason."""

    @property
    def _purpose(self) -> tuple[str, str | None, set[str]]:
        """The target, block list and forbidden labels, which together identify what the score rejects."""
        options = self._builtin
        path = options.path if isinstance(options, Hashes) else None
        return self.target, path, set(getattr(options, "forbidden", ()))

    @property
    def without_limits(self) -> PerRecord:
        """The score's plug-in settings without `min` and `max`, which do not affect the computed values."""
        return PerRecord.model_construct(**{name: getattr(self, name) for name in PerRecord.model_fields})


def _check_scores(family: str, scores: dict[str, Score]) -> dict[str, Score]:
    labels = [score._label for score in scores.values() if score._label]
    # A score's name becomes both a column and a rejection reason.
    taken = f"{_COMMON} {SPECS[family].reserved_names}".split()
    for name, score in scores.items():
        if labels.count(score._label or "") > 1:
            raise ValueError(f"{name}: another score already gives the column {score._label!r}. Remove one")
        if name in (*taken, *labels) or name.endswith(_RESERVED_SUFFIXES):
            raise ValueError(f"{name!r} is taken by a column or a reason of {family}. Choose another name")
        if family in TEXT_ONLY and score.of == "image":
            raise ValueError(f"{name}: texts have no images. Remove `of`")
    return scores


def scores_of(family: str) -> Any:
    """Return the validator for a family's `scores` setting, which refuses names that are already taken."""
    return AfterValidator(partial(_check_scores, family))


Scores = dict[Annotated[str, Field(pattern="^[a-z][a-z0-9]*(_[a-z0-9]+)*$", max_length=40)], Score]


def add_shared_scores(
    family: str, scores: Mapping[str, Mapping[str, Score]], same_files: str | None
) -> dict[str, Score]:
    """Return a family's own scores together with the other families' scores that rule content out, by name.

    These are block lists, the classifiers for unsafe content and watermarks, and the overlap with benchmarks.
    A score is not added if the family has one with the same purpose, or if its limits reject nothing. It is
    called `<name>_of_<other family>` if its own name is taken in the family.

    Args:
        family: the family whose records are scored.
        scores: the scores that the recipe sets, by family and name.
        same_files: the family whose source `family` reads too, if any. Its allowed licences then also apply.
    """
    found = dict(scores.get(family, {}))
    for other, theirs in scores.items():
        for name, score in sorted(theirs.items()):
            options = score._builtin
            is_shared = (
                isinstance(options, Hashes | Overlap)
                or (isinstance(options, _Classifier) and family not in TEXT_ONLY)
                or (isinstance(options, Licences) and options.allow is not None and other == same_files)
            )
            rejects = score.max is not None and score.max < 1
            if is_shared and rejects and score._purpose not in (one._purpose for one in found.values()):
                is_taken = name in found or name in SPECS[family].reserved_names.split()
                found[f"{name}_of_{other}" if is_taken else name] = score
    return found


def bounds_of(scores: Mapping[str, Score]) -> dict[str, Bounds]:
    """Return the limits of each score that has any. Scores without limits affect no later stage."""
    found = {name: Bounds(min=score.min, max=score.max) for name, score in sorted(scores.items())}
    return {name: bounds for name, bounds in found.items() if bounds != Bounds()}


def score_key(family: str, name: str) -> str:
    """Return the key of the asset that stores a score: `<family>/score_<name>`."""
    return f"{family}/{_PREFIX}{name}"


def score_name(key: str) -> str | None:
    """Return the name of the score that an asset stores, or None if the asset does not store a score."""
    family, _, stage = key.partition("/")
    return stage.removeprefix(_PREFIX) if family in SOURCE_SPECS and stage.startswith(_PREFIX) else None


class PerRecordSettings(Section):
    """The settings of the stages <family>/score_<name> and t2i/described, which call a plug-in per record.

    The input is the family's first measuring stage. The settings do not include the score's limits.
    """

    source: Source
    max_bytes: int
    """The maximum size of a record's file, which is the same as when the records were measured."""
    plugin: PerRecord
