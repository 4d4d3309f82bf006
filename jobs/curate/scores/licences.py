"""Where metadata states a licence, which licences a name stands for, and the score `builtin:licence`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from nextscale.jobs.curate.scores.licence_settings import UNKNOWN, normalised

_AND = "+and+"

_KEYS = (
    "licenseurl",
    "license",
    "licensename",
    "licenseshortname",
    "licenses",
    "licensecode",
    "spdx",
    "rights",
)
"""Keys of metadata, as letters only, best first: unlike a name, an address has the version."""

_VERSION = re.compile(r"-\d+(?:\.\d+)*$")


def stated(metadata: Mapping[str, Any], key: str | None = None) -> str:
    """The licence in a record's metadata, or `unknown`."""
    values = values_of(metadata, _KEYS) if key is None else [metadata.get(key, _nested(metadata, key))]
    return next((name for name in map(_name_of, values) if name != UNKNOWN), UNKNOWN)


def values_of(metadata: Mapping[str, Any], keys: Sequence[str]) -> list[Any]:
    """The values that a record has of some keys, given as lower-case letters only, in their order."""
    by_letters = {re.sub("[^a-z]", "", k.lower()).replace("licence", "license"): k for k in metadata}
    return [metadata[by_letters[name]] for name in keys if name in by_letters]


def joined(licences: Iterable[str]) -> str:
    """One name for licences that all apply: `cc-by-4.0+and+mit`."""
    return _AND.join(sorted(set(licences))) or UNKNOWN


def is_among(licence: str, wanted: Iterable[str]) -> bool:
    """Whether a licence is one of some; `cc-by` stands for `cc-by-4.0`, but not for `cc-by-nc-4.0`."""
    names = set(wanted)
    parts = map(normalised, licence.split(_AND))  # an older catalogue may spell them otherwise
    return licence in names or all({one, _VERSION.sub("", one)} & names for one in parts)


class Unlicensed:
    """The plug-in; see `Licences` for its options."""

    def __init__(
        self, key: str | None, default: str, declared: dict[str, str], allow: list[str] | None
    ) -> None:
        self._key, self._default, self._allow = key, default, allow
        places = ((place.rstrip("/"), licence) for place, licence in declared.items())
        self._declared = sorted(places, key=lambda pair: -len(pair[0]))

    def __call__(self, metadata: Sequence[Mapping[str, Any]], names: Sequence[str]) -> list[tuple[bool, str]]:
        """For each record: whether it is not allowed, and its licence."""
        found = map(self._licence, metadata, names)
        return [(self._allow is not None and not is_among(one, self._allow), one) for one in found]

    def _licence(self, metadata: Mapping[str, Any], name: str) -> str:
        if (own := stated(metadata, self._key)) != UNKNOWN:
            return own
        found = (one for place, one in self._declared if f"{name}/".startswith((f"{place}/", f"{place}#")))
        return next(found, self._default)


def _nested(value: Any, key: str) -> Any:
    for step in key.split("."):
        value = value.get(step) if isinstance(value, Mapping) else None
    return value


def _name_of(value: Any) -> str:
    if isinstance(value, list):
        return joined(map(_name_of, value))
    if isinstance(value, Mapping):
        # One of an unknown form still states something, so it must not get the default.
        named = value.get("spdx_id") or value.get("url") or value.get("name") or value.get("value")
        return _name_of(named or " ".join(str(one) for one in value.values() if one is not None))
    return normalised(str(value))
