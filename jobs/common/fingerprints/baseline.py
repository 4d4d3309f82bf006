"""Keep fingerprints and stored settings independent of the defaults in the code, so that defaults can change.

`baseline.json` gives each setting its *baseline*: the default that it had when the table first listed it. An
entry never changes. A fingerprint omits a setting while it has its baseline, so a new setting makes no output
stale. Stored settings that lack a key get its baseline too. `fingerprinted.json` lists the settings that are
never omitted, and does not grow. Both tables use the name of a class without its module, so a class can move.

A home keeps the defaults with which it began, as their differences from the baseline.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from pathlib import Path
from typing import Any

from pydantic import BaseModel, TypeAdapter
from pydantic.fields import FieldInfo

from nextscale.infra.config.section import DEFAULTS, SCALAR_TYPES, Section, default_to_json, get_default

Defaults = dict[str, dict[str, Any]]
"""Default values as a recipe would state them, by the name of a section's class and the name of a field."""

BASELINE_FILE = Path(__file__).with_name("baseline.json")
BASELINE: Defaults = json.loads(BASELINE_FILE.read_text(encoding="utf-8"))

FINGERPRINTED: dict[str, str] = json.loads(Path(__file__).with_name("fingerprinted.json").read_text())
"""The fields that are always fingerprinted, as space-separated names by the name of their class."""


class KeptDefaults:
    """The defaults that apply instead of the code's own while settings are validated.

    Args:
        tables: differences from the baseline. A later table overrides an earlier one.
    """

    def __init__(self, *tables: Defaults) -> None:
        self._tables = (BASELINE, *tables)
        self._found: dict[type[BaseModel], dict[str, Any]] = {}

    @property
    def context(self) -> dict[str, Any]:
        """The validation context with which every `Section` applies these defaults."""
        return {DEFAULTS: self.list_values}

    def list_values(self, section: type[BaseModel]) -> dict[str, Any]:
        """Return the value of each field that would get another value from the code."""
        if section not in self._found:
            fields = section.model_fields
            self._found[section] = {
                name: value
                for name, value in look_up_defaults(section, *self._tables).items()
                if name in fields and self._differs(fields[name], value)
            }
        return self._found[section]

    def _differs(self, field: FieldInfo, value: Any) -> bool:
        if not has_fixed_default(field):
            return not field.is_required()
        return default_to_json(default := get_default(field)) != value or self._affects(default)

    def _affects(self, value: Any) -> bool:
        """Return whether a default holds a section that was built with other defaults."""
        if isinstance(value, BaseModel):
            return bool(self.list_values(type(value))) or self._affects(dict(value))
        return isinstance(value, dict) and any(map(self._affects, value.values()))


AT_BASELINE = KeptDefaults()
"""The defaults with which to read stored settings."""


def has_fixed_default(field: FieldInfo) -> bool:
    """Return whether a field has a default that does not depend on other fields."""
    return not (field.is_required() or field.default_factory_takes_validated_data)


def look_up_defaults(section: type[BaseModel], *tables: Defaults) -> dict[str, Any]:
    """Return the entries that some tables have for a section's class and its base classes."""
    entries = (table.get(base.__name__, {}) for base in reversed(section.__mro__) for table in tables)
    return {name: value for entry in entries for name, value in entry.items()}


def list_sections(base: type[Section] = Section) -> Iterator[type[Section]]:
    """Yield the section classes that this process has loaded, each after its base class."""
    for section in base.__subclasses__():
        yield section
        yield from list_sections(section)


def list_changed_defaults() -> Defaults:
    """Return the defaults of the loaded sections that differ from the baseline."""
    changed: Defaults = {}
    for section in (one for one in list_sections() if one.__name__ in BASELINE):
        for name, baseline in look_up_defaults(section, BASELINE).items():
            field = section.model_fields.get(name)
            if (
                field
                and has_fixed_default(field)
                and (now := default_to_json(get_default(field))) != baseline
            ):
                changed.setdefault(section.__name__, {})[name] = now
    return changed


def is_fingerprinted(section: BaseModel, name: str) -> bool:
    """Return whether a field enters fingerprints even at its baseline."""
    return name in _list_fingerprinted(type(section))


def has_baseline(section: BaseModel, name: str) -> bool:
    """Return whether a field has its baseline value."""
    return bool(getattr(section, name) == _parse_baseline(type(section)).get(name, ...))


def omit_baseline(
    settings: Any, dumped: Any, keeps: Callable[[BaseModel, str], bool] = is_fingerprinted
) -> Any:
    """Return a dump of `settings` without the fields that have their baseline, at any depth.

    Args:
        keeps: a function that says whether a section's field stays regardless of its value.
    """
    if type(settings) in SCALAR_TYPES:
        return dumped
    if isinstance(settings, BaseModel):
        return {
            name: omit_baseline(getattr(settings, name), value, keeps)
            for name, value in dumped.items()
            if keeps(settings, name) or not has_baseline(settings, name)
        }
    if isinstance(settings, dict):
        # Entries are matched by position, because JSON turns keys into strings.
        return dict(zip(dumped, omit_baseline([*settings.values()], [*dumped.values()], keeps), strict=True))
    if isinstance(settings, list | tuple):
        return [omit_baseline(one, value, keeps) for one, value in zip(settings, dumped, strict=True)]
    return dumped


def dump_compactly(section: BaseModel, exclude_none: bool = False) -> dict[str, Any]:
    """Return a section's JSON values as a fingerprint has them, but with its paths unchanged."""
    return dict(omit_baseline(section, section.model_dump(mode="json", exclude_none=exclude_none)))


@cache
def _list_fingerprinted(section: type[BaseModel]) -> frozenset[str]:
    return frozenset(
        name for base in section.__mro__ for name in FINGERPRINTED.get(base.__name__, "").split()
    )


@cache
def _parse_baseline(section: type[BaseModel]) -> Mapping[str, Any]:
    """Return the baseline of each field as a validated value."""
    fields, changed = section.model_fields, AT_BASELINE.list_values(section)
    return {
        # Building a validator is slow, so an unchanged default is taken from the field.
        name: TypeAdapter(fields[name].rebuild_annotation()).validate_python(
            value, context=AT_BASELINE.context
        )
        if name in changed
        else get_default(fields[name])
        for name, value in look_up_defaults(section, BASELINE).items()
        if name in fields
    }
