"""Read licences from record metadata, match them against allow lists, and compute `builtin:licence`."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from nextscale.jobs.curate.scores.licence_settings import UNKNOWN, list_covering_names, normalise_licence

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
"""The metadata keys that may hold a licence, as letters only, in order of preference.

The URL comes first because, unlike a name, it includes the version.
"""


def read_stated_licence(metadata: Mapping[str, Any], key: str | None = None) -> str:
    """Return the normalised licence that a record's metadata states, or `unknown`."""
    values = values_of(metadata, _KEYS) if key is None else [metadata.get(key, _nested(metadata, key))]
    return next((name for name in map(_name_of, values) if name != UNKNOWN), UNKNOWN)


def values_of(metadata: Mapping[str, Any], keys: Sequence[str]) -> list[Any]:
    """Return the metadata's values for the given keys, ignoring case and punctuation in the metadata's keys.

    `keys` must consist of lower-case letters only. The values are in the order of `keys`.
    """
    by_letters = {re.sub("[^a-z]", "", k.lower()).replace("licence", "license"): k for k in metadata}
    return [metadata[by_letters[name]] for name in keys if name in by_letters]


def join_licences(licences: Iterable[str]) -> str:
    """Combine licences that all apply to a record into one name, such as `cc-by-4.0+and+mit`."""
    return _AND.join(sorted(set(licences))) or UNKNOWN


def is_among(licence: str, wanted: Iterable[str]) -> bool:
    """Return whether a licence is in `wanted`.

    `cc-by` covers `cc-by-4.0` and the port `cc-by-3.0-de`, but not `cc-by-nc-4.0`.
    """
    names = {name for one in wanted for name in (one, normalise_licence(one))}
    parts = map(
        normalise_licence, licence.split(_AND)
    )  # An older catalogue may spell the licences differently.
    return licence in names or all(list_covering_names(one) & names for one in parts)


class Unlicensed:
    """The scorer behind `builtin:licence`, which flags records whose licence is not allowed.

    See `Licences` for its options.
    """

    def __init__(
        self, key: str | None, default: str, declared: dict[str, str], allow: list[str] | None
    ) -> None:
        self._key, self._default, self._allow = key, _normalise_declared(default), allow
        places = ((place.rstrip("/"), _normalise_declared(licence)) for place, licence in declared.items())
        self._declared = sorted(places, key=lambda pair: -len(pair[0]))

    def __call__(self, metadata: Sequence[Mapping[str, Any]], names: Sequence[str]) -> list[tuple[bool, str]]:
        """Return, for each record, whether its licence is disallowed, and the licence's name."""
        found = map(self._licence, metadata, names, strict=False)
        return [(self._allow is not None and not is_among(one, self._allow), one) for one in found]

    def _licence(self, metadata: Mapping[str, Any], name: str) -> str:
        if (own := read_stated_licence(metadata, self._key)) != UNKNOWN:
            return own
        found = (one for place, one in self._declared if f"{name}/".startswith((f"{place}/", f"{place}#")))
        return next(found, self._default)


def _normalise_declared(licence: str) -> str:
    return _AND.join(map(normalise_licence, licence.split(_AND)))


def _nested(value: Any, key: str) -> Any:
    for step in key.split("."):
        value = value.get(step) if isinstance(value, Mapping) else None
    return value


def _name_of(value: Any) -> str:
    if isinstance(value, list):
        return join_licences(map(_name_of, value))
    if isinstance(value, Mapping):
        # A mapping of an unknown form still states a licence, so the record must not get the default.
        named = value.get("spdx_id") or value.get("url") or value.get("name") or value.get("value")
        return _name_of(named or " ".join(str(one) for one in value.values() if one is not None))
    return normalise_licence(str(value))
