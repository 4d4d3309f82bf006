"""List a recipe's keys as form fields, and decide which of them a browser may change.

The decision follows from a key's type. Numbers, flags and choices cannot name anything. Free text could name
a plug-in, a program, a file or a server, so a key that can hold free text at any depth is locked, unless
`_PLAIN_TEXTS` lists that text. A key that a later release adds is therefore safe by default.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, replace
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin

from pydantic import BaseModel

from nextscale.infra.config.section import TAGS
from nextscale.infra.errors import UserError
from nextscale.infra.plugins.settings import Plugin, plugins_in
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.schema import _description
from nextscale.pipelines.workspace.recipes.recipe_changes import has_dotted_entries, to_json

_PLAIN_TEXTS = {
    "Recipe": ("name",),
    "Nightly": ("cron", "timezone"),
    "Captions": ("fallback",),
    "Topics": ("taxonomy", "other"),
    "Portion": ("level", "sources", "topics", "licences"),
    "Stage": ("level",),
    "Reinforcement": ("level",),
    "Evaluation": ("stages", "prompts"),
    "Metrics": ("stages",),
    "Card": ("license", "credits", "limits", "prompts"),
}
"""The keys whose free text is only ever used as text, by the name of their section's class."""

_LOCKED_NAMES = (*TAGS, "format", "official", "private_addresses")
"""The keys that are locked although they hold no free text: they select code, or lift a guard."""

_HIDDEN_KEYS = ("fit", "forgotten")
_SWITCH = {"on": "{}", "off": "null"}


@dataclass(frozen=True)
class SettingField:
    """One key of a recipe, as the Settings page shows it."""

    key: str
    owner: tuple[type[BaseModel], str]
    """The class of the section that declares the key, and the key's name in that class."""
    text: str
    """The current value as the form shows it. Null is an empty text."""
    kind: Literal["yaml", "text", "switch", "locked"]
    """How the form's text is read. A `switch` turns an optional section on or off."""
    choices: tuple[str, ...] = ()
    is_optional: bool = True
    takes_list: bool = False

    @property
    def help(self) -> str:
        """The key's description, as in the recipe reference."""
        return _description(*self.owner) or ""

    def format_override(self, typed: str) -> str:
        """Convert the form's text into the value that `--set` would take.

        Raises:
            UserError: the key is locked, or the text is none of its choices.
        """
        if self.kind == "locked":
            raise UserError("cannot be changed in the browser", self.key, "Use a recipe file or --set")
        if self.choices and typed not in self.choices:
            raise UserError(f"must be one of {', '.join(one or 'none' for one in self.choices)}", self.key)
        if self.kind == "switch":
            return _SWITCH[typed]
        if not typed.strip():
            if not self.is_optional:
                raise UserError("cannot be empty", self.key, f"It was {self.text[:80]}")
            return "null"
        return json.dumps(typed, ensure_ascii=False) if self.kind == "text" else typed.strip()


def list_fields(recipe: Recipe) -> dict[str, SettingField]:
    """Return a field for each key of a recipe, by dotted key and in the order of their declaration."""
    return {one.key: one for one in _walk_section("", recipe) if one.key not in _HIDDEN_KEYS}


def _walk_section(prefix: str, section: BaseModel) -> Iterator[SettingField]:
    for name, value in section:
        is_locked = isinstance(section, Plugin) or name in _LOCKED_NAMES
        for field in _walk_key(prefix + name, type(section), name, value):
            yield replace(field, kind="locked") if is_locked else field


def _walk_key(key: str, owner: type[BaseModel], name: str, value: Any) -> Iterator[SettingField]:
    options = _list_options(owner.model_fields[name].annotation)
    is_switch = _can_switch(options) and not any(plugins_in(value))
    if is_switch:
        yield SettingField(key, (owner, name), "off" if value is None else "on", "switch", tuple(_SWITCH))
    if isinstance(value, BaseModel):
        yield from _walk_section(f"{key}.", value)
    elif value and has_dotted_entries(value) and all(isinstance(one, BaseModel) for one in value.values()):
        for entry, section in value.items():
            yield from _walk_section(f"{key}.{entry}.", section)
    elif not is_switch:
        field = SettingField(key, (owner, name), _format_value(value), "yaml", _list_choices(options))
        takes_list = any(get_origin(one) in (list, tuple) for one in options)
        field = replace(field, is_optional=NoneType in options, takes_list=takes_list)
        if not _is_plain_key(owner, name):
            yield replace(field, kind="locked")
        else:
            yield replace(field, kind="text") if all(one in (str, NoneType) for one in options) else field


def _list_options(annotation: Any) -> list[Any]:
    """Return the members of a union type, or the type itself, without `Annotated`."""
    if get_origin(annotation) is Annotated:
        return _list_options(get_args(annotation)[0])
    if get_origin(annotation) in (Union, UnionType):
        return [one for member in get_args(annotation) for one in _list_options(member)]
    return [annotation]


def _is_section(option: Any) -> bool:
    return isinstance(option, type) and issubclass(option, BaseModel)


def _can_switch(options: list[Any]) -> bool:
    """Return whether a key holds either null or one section in which every key has a default."""
    if options[1:] != [NoneType] or not _is_section(options[0]):
        return False
    return not any(one.is_required() for one in options[0].model_fields.values())


def _is_plain_key(owner: type[BaseModel], name: str) -> bool:
    allows_text = name in _PLAIN_TEXTS.get(owner.__name__, ())
    return name not in _LOCKED_NAMES and _is_plain(owner.model_fields[name].annotation, allows_text)


def _is_plain(annotation: Any, allows_text: bool) -> bool:
    """Return whether no value of a type can name code, a file or a server."""
    origin, arguments = get_origin(annotation), get_args(annotation)
    if origin in (Annotated, dict):
        return _is_plain(arguments[origin is dict], allows_text)
    if origin in (Union, UnionType, list, tuple):
        return all(_is_plain(one, allows_text) for one in arguments if one is not ...)
    if _is_section(annotation):
        return all(_is_plain_key(annotation, name) for name in annotation.model_fields)
    return origin is Literal or annotation in (bool, int, float, NoneType, *[str] * allows_text)


def _list_choices(options: list[Any]) -> tuple[str, ...]:
    """Return every value that a key can have, or nothing if they cannot be listed."""
    if not all(one in (bool, NoneType) or get_origin(one) is Literal for one in options):
        return ()
    values = ((True, False) if one is bool else get_args(one) or (None,) for one in options)
    return tuple(_format_value(value) for some in values for value in some)


def _format_value(value: Any) -> str:
    # A text input drops line breaks, which would look like an edit.
    if value is None or isinstance(value, str):
        return " ".join((value or "").splitlines())
    return json.dumps(to_json(value), ensure_ascii=False)
