"""Merge the layers of a recipe, and keep the origin of each value.

A *layer* is a list of settings with one source. A value comes from the last layer that sets it. The functions
are pure, and work on values before validation, in which numbers may still be text.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache
from typing import Any, Literal, Self

from pydantic import BaseModel

from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.config.yaml_model import _parse_override_value, _set, _split
from nextscale.jobs.common.fingerprints.baseline import KeptDefaults
from nextscale.jobs.recipe.defaults import find_default

LayerName = Literal["default", "file", "base model", "fit", "user", "derived"]
Values = dict[str, Any]

SET = "--set"
"""The origin of a setting from the command line or the Python API."""

_parse_once = lru_cache(maxsize=1024)(_parse_override_value)  # A command merges its layers several times.

_REPLACED_BY = {"model.pretrained": ("model.preset", "model.sizes")}
"""The keys that lose their earlier values when another key is set, because the two exclude each other."""


class Override(str):
    """A `dotted.key=value` text that the user has not typed, with a description of where it came from."""

    origin: str = SET

    @classmethod
    def of(cls, texts: Iterable[str], origin: str) -> list[str]:
        """Attach an origin to each text."""
        overrides = [cls(text) for text in texts]
        for one in overrides:
            one.origin = origin
        return [*overrides]


class Setting(BaseModel, frozen=True, extra="forbid"):
    """A value for a dotted key, as the text that `--set` takes, and a description of where it came from."""

    key: str
    text: str
    origin: str = SET

    @classmethod
    def parse(cls, override: str) -> Self:
        """Parse `dotted.key=value`, or raise a `UserError` if the text has another form."""
        key, text = _split(override)
        return cls(key=key, text=text, origin=override.origin if isinstance(override, Override) else SET)

    @property
    def value(self) -> Any:
        """The parsed text, which must not be modified."""
        return _parse_once(self.text)


def make_settings(values: Mapping[str, Any], origin: str) -> list[Setting]:
    """Convert JSON values by dotted key into settings."""
    texts = {key: json.dumps(value, ensure_ascii=False) for key, value in values.items()}
    return [Setting(key=key, text=text, origin=origin) for key, text in texts.items()]


@dataclass(frozen=True)
class Layer:
    """Settings from one source, in the order in which they apply."""

    name: LayerName
    settings: Sequence[Setting]
    is_new: bool = False
    """Whether the user has given these settings in the present command, and not in an earlier one."""


@dataclass(frozen=True)
class Origin:
    """The layer that set a value, and its setting. A value of the recipe's file has no setting."""

    layer: Layer
    setting: Setting | None = None


@dataclass(frozen=True)
class Merged:
    """The values of a recipe before validation, and the origin of each by its dotted key."""

    values: Values
    origins: dict[str, Origin]
    written: Values
    """The values of the recipe's file."""
    below_user: Values
    """The values without the user's settings."""
    layers: Sequence[Layer]

    @cached_property
    def settings(self) -> list[Setting]:
        """The settings that apply on top of the file, in their order."""
        return self.list_settings("base model", "fit", "user")

    @cached_property
    def keys(self) -> list[str]:
        """The dotted keys of `settings`."""
        return [one.key for one in self.settings]

    def list_settings(self, *names: LayerName, only_new: bool = False) -> list[Setting]:
        """Return the settings of some layers, without any that a later one of them replaces."""
        layers = (one for one in self.layers if one.name in names and (one.is_new or not only_new))
        return drop_replaced([one for layer in layers for one in layer.settings])

    def get_layer(self, key: str) -> LayerName | None:
        """Return the name of the layer that has set the value at a dotted key, or None if none has."""
        return self.origins[key].layer.name if key in self.origins else None


def merge(
    written: Values, layers: Sequence[Layer], keeps_defaults: bool, kept: KeptDefaults | None = None
) -> Merged:
    """Apply layers of settings to the values of a recipe's file. No argument is modified.

    A setting replaces the value or the whole section at its key. If the user sets a key in a section that the
    fit has switched off, the section first gets back the values of the file.

    Args:
        keeps_defaults: whether setting one entry of a default mapping, such as `mixture.edit`, keeps the
            other entries.
        kept: the defaults that apply in place of the code's.
    """
    values, in_file = copy_values(written), Origin(Layer("file", ()))
    origins = {key: in_file for key, _ in flatten(written)}

    def replace(key: str, value: Any, origin: Origin) -> None:
        _set(values, key, copy_values(value))
        prefix = f"{key}."
        for old in [key, *_list_sections(key), *[old for old in origins if old.startswith(prefix)]]:
            origins.pop(old, None)
        origins.update((inner, origin) for inner, _ in flatten(value, key))

    def apply(layer: Layer, setting: Setting) -> None:
        for section in _list_sections(setting.key):
            now = get_value(values, section, ...)
            if now is None and layer.name == "user" and origins.get(section, in_file).layer.name == "fit":
                replace(section, get_value(written, section), in_file)
            elif (
                now is ...
                and keeps_defaults
                and isinstance(default := find_default(values, section, kept), dict)
            ):
                replace(section, default, Origin(Layer("default", ())))
        replace(setting.key, setting.value, Origin(layer, setting))
        for key in _list_excluded_keys(setting, values, origins):
            replace(key, None, Origin(Layer("derived", ()), setting))

    below_user = values
    for layer in layers:
        below_user = copy_values(values) if layer.name == "user" and below_user is values else below_user
        for setting in layer.settings:
            apply(layer, setting)
    return Merged(values, origins, written, below_user, layers)


def _list_excluded_keys(setting: Setting, values: Values, origins: Mapping[str, Origin]) -> list[str]:
    """Return the keys whose earlier values a setting excludes. Validation refuses both in one command."""
    keys = _REPLACED_BY.get(setting.key, ()) if setting.value else ()
    new = [inner for inner, one in origins.items() if one.layer.is_new] if keys else []
    return [
        key
        for key in keys
        if get_value(values, key) is not None and not any(is_within(one, key) for one in new)
    ]


def drop_replaced(settings: Sequence[Setting]) -> list[Setting]:
    """Return the settings without any that a later one replaces entirely."""
    kept, later = [], set[str]()
    for setting in reversed(settings):
        if later.isdisjoint([setting.key, *_list_sections(setting.key)]):
            kept.append(setting)
        later.add(setting.key)
    return kept[::-1]


def flatten(value: Any, key: str = "") -> Iterator[tuple[str, Any]]:
    """Yield the dotted key and the value of everything in nested mappings. An empty mapping is a value."""
    if isinstance(value, dict) and value:
        for name, inner in value.items():
            inner_key = f"{key}.{name}" if key else str(name)
            if isinstance(inner, dict):
                yield from flatten(inner, inner_key)
            else:
                yield inner_key, inner
    else:
        yield key, value


def get_value(values: Any, key: str, missing: Any = None) -> Any:
    """Return the value at a dotted key of nested mappings, or `missing` if there is none."""
    for name in key.split("."):
        if not isinstance(values, Mapping) or name not in values:
            return missing
        values = values[name]
    return values


def is_within(key: str, section: str) -> bool:
    """Return whether a dotted key is `section` itself, or lies in that section."""
    return f"{key}.".startswith(f"{section}.")


def overlaps(key: str, other: str) -> bool:
    """Return whether one of two dotted keys lies within the other."""
    return is_within(key, other) or is_within(other, key)


def is_same_value(one: Any, other: Any) -> bool:
    """Return whether two values are equal, if either may still have its numbers and booleans as text."""
    return bool(_normalise(one) == _normalise(other))


def _normalise(value: Any) -> Any:
    if isinstance(value, dict):
        return {str(key): _normalise(one) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [_normalise(one) for one in value]
    if str(value).lower() in ("true", "false"):
        return str(value).lower()
    try:
        return float(value)
    except TypeError, ValueError, OverflowError:
        return value


def _list_sections(key: str) -> list[str]:
    """Return the dotted keys of the sections that contain a key, outermost first."""
    names = key.split(".")
    return [".".join(names[:end]) for end in range(1, len(names))]
