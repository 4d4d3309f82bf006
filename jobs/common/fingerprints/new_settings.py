"""Keep new settings out of fingerprints while they have their default, so that upgrades make nothing stale.

Release 0.1.1 hashed every setting, even at its default. `fingerprinted.json` lists those settings by class,
and never grows. The default of a field must therefore never change: see `jobs/common/recipe/formats.py`.
"""

from __future__ import annotations

import json
from functools import cache
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from nextscale.infra.config.section import SCALAR_TYPES

FINGERPRINTED: dict[str, str] = json.loads(Path(__file__).with_name("fingerprinted.json").read_text())
"""The fields that are always fingerprinted, as space-separated names by the name of their class.

The module is not part of the key, so a class can move. These class names are released, and never change.
"""


def without_new_defaults(settings: Any, dumped: Any) -> Any:
    """Return the JSON dump of `settings` without the fields added after 0.1.1 that have their default.

    `dumped` is the complete dump. Fields are removed at any depth.
    """
    if type(settings) in SCALAR_TYPES:
        return dumped
    if isinstance(settings, BaseModel):
        unset = {name for name in _new_fields(type(settings)) if _has_default(settings, name)}
        return {
            name: without_new_defaults(getattr(settings, name), value)
            for name, value in dumped.items()
            if name not in unset
        }
    if isinstance(settings, dict):
        # Entries are matched by position, because JSON turns keys into strings.
        return dict(zip(dumped, without_new_defaults([*settings.values()], [*dumped.values()]), strict=True))
    if isinstance(settings, list | tuple):
        return [without_new_defaults(one, value) for one, value in zip(settings, dumped, strict=True)]
    return dumped


@cache
def _new_fields(section: type[BaseModel]) -> list[str]:
    old = {name for base in section.__mro__ for name in FINGERPRINTED.get(base.__name__, "").split()}
    return [
        name for name, field in section.model_fields.items() if name not in old and not field.is_required()
    ]


def _has_default(section: BaseModel, name: str) -> bool:
    field = type(section).model_fields[name]
    default = field.default  # `get_default` would copy it.
    if field.default_factory:
        default = field.get_default(call_default_factory=True, validated_data=dict(section))
    return bool(getattr(section, name) == default)
