"""Detect a recipe's format version, and convert its values to the current format.

The format decides which release's defaults and meanings apply. The default of a field never changes, because
fingerprints may omit it. docs/reference/upgrading.md#recipe-formats explains how a new format gets a
different default.

Paths are dotted keys, in which `*` matches every key of a group. Values are not validated yet: they are
strings if they come from YAML, and any object, including validated sections, if they come from Python.
"""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import yaml
from pydantic import BaseModel, Field, field_validator

from nextscale.infra.families import FAMILY_SPECS
from nextscale.infra.notices import Notice, OldSpelling

FORMAT = 3
"""The newest recipe format version."""

DEFAULT_FORMAT = 2
"""The format assumed for a recipe that has no `format` key and whose other keys do not reveal one."""

_SOURCES = ("sources.*", "sources.*.parts.*")


@dataclass(frozen=True)
class _Changes:
    """The differences between one recipe format and the next."""

    defaults: Mapping[str, Any]
    """The older format's default values, by the dotted path of the recipe key.

    A path component that ends in `?` names a section that is created if the recipe lacks it.
    """
    rewrites: tuple[Callable[[Any], Any], ...] = ()
    """The functions that rewrite a recipe's raw values for the next format where a default is not enough.

    For example, they convert values that the next format would reject.
    """


def _convert_yaml_numbers(values: Any) -> Any:
    """Convert the YAML numbers that only format 1 accepted.

    These are `.inf` for no limit, and seeds such as `0x2a` or `007`.
    """
    if not isinstance(values, dict):
        return values
    found = {}
    for key, value in values.items():
        found[key] = _convert_yaml_numbers(value)
        if value in (math.inf, ".inf", ".Inf", ".INF"):
            found[key] = sys.float_info.max
        elif key == "seed" and isinstance(value, str) and len(value) < 100:
            with suppress(yaml.YAMLError, ValueError):
                found[key] = number if isinstance(number := yaml.safe_load(value), int) else value
    return found


def _without_idle_repeats(values: Any) -> Any:
    """Remove `packing.repeats` entries for families outside a stage's mixture, which format 1 ignored."""
    families = {"t2i", "understanding", "edit", "subject", "video", "text"}

    def of_stage(stage: Any) -> Any:
        idle = families - _given_keys(_given_keys(stage).get("mixture", {"t2i": 1})).keys()
        repeats = next(_find_at_path(stage, "packing.repeats"), None)
        if not isinstance(repeats, dict) or idle.isdisjoint(repeats):
            return stage
        used = {family: times for family, times in repeats.items() if family not in idle}
        return _map_at_path(stage, "packing.repeats", lambda _: used)

    return _map_at_path(values, "stages.*", of_stage)


def _with_first_generator(values: Any) -> Any:
    """Default the synthetic scene sources to `generator: 1`, which produces the records of format 1."""

    def of_source(source: Any) -> Any:
        kind = source.get("kind") if isinstance(source, dict) else getattr(source, "kind", None)
        is_generated = kind in ("scenes", "scene_edits", "scene_albums", "scene_texts")
        return _with_default(source, ["generator"], 1) if is_generated else source

    for path in _SOURCES:
        values = _map_at_path(values, path, of_source)
    return values


_CHANGES = {
    1: _Changes(
        defaults={
            "device": "cpu",
            "curation?.t2i?.across_drops": False,
            "model.context_mode": "shifted",
            "stages.*.packing.held_out": 0.0,
            "stages.*.decay_embeddings": True,
        },
        rewrites=(_convert_yaml_numbers, _without_idle_repeats, _with_first_generator),
    ),
}
"""The changes after each format whose defaults differ from the fields' own, which are those of format 2."""


def _curate_sources(values: Any) -> Any:
    """Default the curation of each family to `{}` if its source is set."""
    for family in _list_optional_sources(values):
        values = _with_default(values, ["curation?", family], {})
    return values


def _curate_mixed_sources(values: Any, overridden: Collection[str]) -> Any:
    """Switch on the curation of each family that has a source and a weight in a mixture, in any format.

    Such a recipe would otherwise be invalid. A stored recipe spells out `null`, so `null` is kept only if an
    override sets it, or if no override has added the source or the weight.
    """
    mixed = {name for one in _find_at_path(values, "stages.*.mixture") for name in _given_keys(one)}
    for family in mixed.intersection(_list_optional_sources(values)):
        weights = _find_at_path(values, f"stages.*.mixture.{family}")
        if all(str(one) in ("0", "0.0") for one in weights):
            continue
        key, is_changed = (
            f"curation.{family}",
            any(one.startswith(("stages", "sources")) for one in overridden),
        )
        values = _with_default(values, ["curation?", family], {})
        if is_changed and key not in overridden:
            values = _map_at_path(values, key, lambda section: {} if section is None else section)
    return values


def _list_optional_sources(values: Any) -> list[str]:
    """Return the families that have a source in the recipe, but are curated only if they have a section."""
    families = (spec.name for spec in FAMILY_SPECS if spec.enabled_by == f"curation.{spec.name}")
    return [family for family in families if any(_find_at_path(values, f"sources.{family}"))]


def _let_raft_follow_device(values: Any) -> Any:
    """Default the device of RAFT to null, which is the device of the recipe's other batch inference."""

    def of_flow(flow: Any) -> Any:
        kind = flow.get("kind") if isinstance(flow, dict) else getattr(flow, "kind", None)
        return _with_default(flow, ["device"], None) if kind == "raft" else flow

    return _map_at_path(values, "curation.video.flow", of_flow)


def _pair_more_subjects(values: Any) -> Any:
    """Default subject pairs to the encoder's own threshold, and to all pairs of a subject with six photos.

    Synthetic albums keep the earlier defaults, with which the published results on them were measured.
    """
    if "scene_albums" in _find_at_path(values, "sources.subject.kind"):
        return values
    for key, default in (("min_similarity", "auto"), ("pairs_per_picture", 5)):
        values = _with_default(values, ["curation?", "subject?", key], default)
    return values


def _use_fast_kernels(values: Any) -> Any:
    """Default `inference.fast_kernels` to true."""
    return _with_default(values, ["inference?", "fast_kernels"], True)


_NEW_DEFAULTS: dict[int, tuple[Callable[[Any], Any], ...]] = {
    3: (_curate_sources, _let_raft_follow_device, _pair_more_subjects, _use_fast_kernels)
}
"""The functions that fill in the defaults that each format after 2 has introduced."""

_RENAMED = {("tokenizer.preset", "demo"): "scenes-128"}
"""The new name of each renamed value, by (dotted path, old name). Old names work in every format."""

# Releases 0.1.0 (format 1) and 0.1.1 (format 2) did not write `format`. These tables list the keys and values
# that only 0.1.1 knew, which tell the two apart.

_NEW_KEYS = {
    "": "device expected diffusion reinforcement benchmarks",
    "sources": "video thinking",
    **dict.fromkeys(_SOURCES, "hold_out groups tasks tars"),
    "curation": "video thinking",
    "curation.t2i": "across_drops",
    "levels.*": "max_frames",
    "tokenizer": "threads",
    "tokenizer.*": "threads start_from",
    "model": "read_again experts active_experts",
    "stages.*": "select dialogue drops start_from tokens epochs min_workers threads offload_optimizer "
    "new_learning_rate decay changes keep_every",
    "stages.*.packing": "held_out",
    "evaluation": "refine",
    "evaluation.sampling": "text_temperature",
}

_NEW_VALUES: dict[str, Callable[[Any], bool]] = {
    "sources.*": lambda source: isinstance(source, dict) and "kind" not in source,
    "tokenizer.preset": lambda name: name == "scenes",
    "tokenizer.level": lambda level: isinstance(level, list),
    "evaluation.prompts": lambda prompts: str(prompts).isdecimal(),
}

_ALWAYS_STORED = (
    "launcher",
    "ray_address",
    "forgotten",
    "sources.understanding",
    "tokenizer.vgg16",
    "tokenizer_evaluation.inception",
    "tokens.gpus_per_worker",
    "model.context_mode",
    "evaluation.sampling.top_p",
)
"""The recipe keys whose joint presence shows that a recipe is the complete copy that a home has stored.

Hand-written recipes rarely have them all.
"""


class _FormatKey(BaseModel):
    """The `format` key alone. It is validated first, since a newer release's recipe may have unknown keys."""

    format: int | None = Field(default=None, ge=1)

    @field_validator("format")
    @classmethod
    def _is_known(cls, number: int | None) -> int | None:
        if number is not None and number > FORMAT:
            raise ValueError(
                f"{number} is from a newer release; this one reads up to {FORMAT}. Upgrade nextscale"
            )
        return number


def upgrade(values: dict[str, Any], context: Mapping[str, Any]) -> tuple[dict[str, Any], list[Notice]]:
    """Convert a recipe's raw values to the current format, and return them with a list of warnings.

    The result states its `format`, and spells out that format's defaults. No key is moved, so that errors can
    be traced to the line where they were typed.

    Args:
        values: the recipe's values before validation. They are not modified.
        context: the validation context from `load_yaml_model`, if any, and `assumed_format`.

    Raises:
        ValidationError: `format` is unknown.
    """
    place = f"{context['path']}: " if "path" in context else ""
    notices: list[Notice] = []
    number = (
        _FormatKey.model_validate(values).format
        # The file is checked first, because an override must not change the meaning of the other settings.
        or _infer_format(context.get("written", values))
        or _FormatKey(format=context.get("assumed_format")).format
        or _infer_format(values)
    )
    if number is None:
        number = DEFAULT_FORMAT
        if _apply_format_changes(values, 1) != _apply_format_changes(values, number):
            what = "the recipe states no format, so it has the defaults of format 2"
            fix = "Add `format: 1` if it was written for nextscale 0.1.0, else `format: 2`"
            notices.append(Notice(f"{place}{what}. {fix}"))
    values = _curate_mixed_sources(_apply_format_changes(values, number), context.get("overridden", ()))
    if number == 1 or _is_stored(values) or _is_generated(values):
        values = {"metrics": None, "data_cards": False} | values
    # That benchmark has the same asset key as the section `metrics`.
    elif "metrics" in _given_keys(values.get("benchmarks")):
        values = {"metrics": None} | values
    for path, old, new in _old_spellings(values):
        values = _map_at_path(values, path, {old: new}.get)
        notices.append(OldSpelling(f"{place}{path}: {old!r} is now called {new!r}"))
    return values | {"format": number}, notices


def _is_generated(values: dict[str, Any]) -> bool:
    """Return whether every text-to-image source of a recipe is the synthetic scenes dataset."""
    sources = list(_find_at_path(values, "sources.t2i.parts.*")) or _find_at_path(values, "sources.t2i")
    kinds = [one.get("kind") if isinstance(one, dict) else getattr(one, "kind", None) for one in sources]
    return set(kinds) == {"scenes"}


def _is_stored(values: dict[str, Any]) -> bool:
    return all(list(_find_at_path(values, path)) for path in _ALWAYS_STORED)


def _infer_format(values: dict[str, Any]) -> int | None:
    """Infer the format of a recipe without a `format` key from its keys and values, or return None.

    Releases 0.1.0 and 0.1.1 did not write the key, but each has keys or values that the other lacks.
    """
    is_new = any(
        _given_keys(group).keys() & keys.split()
        for path, keys in _NEW_KEYS.items()
        for group in _find_at_path(values, path)
    ) or any(test(value) for path, test in _NEW_VALUES.items() for value in _find_at_path(values, path))
    if _is_stored(values):
        return 2 if is_new else 1
    if _old_spellings(values):
        return 1
    return 2 if is_new else None


def _old_spellings(values: Any) -> list[tuple[str, str, str]]:
    return [(path, old, new) for (path, old), new in _RENAMED.items() if old in _find_at_path(values, path)]


def _apply_format_changes(values: Any, number: int) -> Any:
    for changes in (_CHANGES[one] for one in range(number, DEFAULT_FORMAT)):
        for rewrite in changes.rewrites:
            values = rewrite(values)
        for path, default in changes.defaults.items():
            values = _with_default(values, path.split("."), default)
    for fill in (fill for since, fills in _NEW_DEFAULTS.items() if since <= number for fill in fills):
        values = fill(values)
    return values


def _given_keys(node: Any) -> dict[str, Any]:
    """Return the explicitly set keys and values of a section or dict, or {} for any other value."""
    if isinstance(node, BaseModel):
        return {key: getattr(node, key) for key in node.model_fields_set}
    return node if isinstance(node, dict) else {}


def _find_at_path(node: Any, path: str) -> Iterator[Any]:
    if not path:
        yield node
        return
    step, _, rest = path.partition(".")
    for key, child in _given_keys(node).items():
        if step in ("*", key):
            yield from _find_at_path(child, rest)


def _replace_children(node: Any, children: dict[str, Any]) -> Any:
    """Return a section or dict with some children replaced, as a copy, since a YAML anchor may share it."""
    if not children:
        return node
    return node.model_copy(update=children) if isinstance(node, BaseModel) else node | children


def _map_at_path(node: Any, path: str, change: Callable[[Any], Any]) -> Any:
    if not path:
        return change(node)
    step, _, rest = path.partition(".")
    children = _given_keys(node).items()
    return _replace_children(
        node, {key: _map_at_path(child, rest, change) for key, child in children if step in ("*", key)}
    )


def _with_default(node: Any, path: list[str], default: Any) -> Any:
    if not isinstance(node, dict | BaseModel):
        return node  # Validation will report the wrong type.
    (step, *rest), given = path, _given_keys(node)
    if not rest:
        return node if step in given else _replace_children(node, {step: default})
    if step.endswith("?"):
        key = step.removesuffix("?")
        given = {key: getattr(node, key) if isinstance(node, BaseModel) else node.get(key, {})}
    elif step != "*":
        given = {step: given[step]} if step in given else {}
    return _replace_children(node, {key: _with_default(child, rest, default) for key, child in given.items()})
