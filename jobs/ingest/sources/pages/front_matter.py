"""Split the YAML or TOML header off a page, and read the header's fields."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Mapping

import yaml

from nextscale.infra.config import safe_yaml

_HEADER = re.compile(
    r"\n*(---|\+\+\+) *\n((?:(?:#.*)?\n)*\[*[\w\"'. -]+(?:\]+| *[:=])(?s:.*?)\n|)(?:\1|\.\.\.) *(?:\n|\Z)"
)
"""The pattern of a header. It must start with a key, because a page may also start with a horizontal rule."""
_MAX_CHARACTERS = 30_000


def split_front_matter(text: str) -> tuple[str, dict[str, str] | None]:
    """Return a page without its header, and the header's top-level fields with a single value, as text.

    The fields are None if the header is invalid, or longer than `_MAX_CHARACTERS`.
    """
    if not (header := _HEADER.match(text)):
        return text, {}
    values = _parse_header(header[2], is_toml=header[1] == "+++")
    if values is None:
        return text[header.end() :], None
    fields = {
        str(key): str(value).lower() if isinstance(value, bool) else str(value).strip()
        for key, value in values.items()
        if not isinstance(value, dict | list | set | bytes | None)
    }
    return text[header.end() :], fields


def _parse_header(text: str, is_toml: bool) -> Mapping[str, object] | None:
    if len(text) > _MAX_CHARACTERS:
        return None
    try:
        values = tomllib.loads(text) if is_toml else safe_yaml.construct(safe_yaml.compose(text)) or {}
    except ValueError, RecursionError, yaml.YAMLError:
        return None
    return values if isinstance(values, dict) else None
