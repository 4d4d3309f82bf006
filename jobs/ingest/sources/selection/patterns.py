"""Match the paths of a source's files against glob patterns."""

from __future__ import annotations

import re
from collections.abc import Iterable
from fnmatch import fnmatchcase
from functools import lru_cache

_IN_ARCHIVE = re.compile(r"(\.(?:zip|tar|tgz|tar\.\w+))#", re.IGNORECASE)


def as_path(name: str) -> str:
    """Convert a file's name to a path in which archives are folders: `a.zip#b.jpg` gives `a.zip/b.jpg`."""
    return _IN_ARCHIVE.sub(r"\1/", name, count=1) if "#" in name else name


def matches_any(path: str, patterns: Iterable[str], *, is_anchored: bool = False) -> bool:
    """Return whether a relative path, or a folder that contains it, matches one of the patterns.

    `*` and `?` match within a name, and `**` matches any number of folders. A pattern without a slash matches
    at any depth, unless `is_anchored`. No regular expression spans several names, because a pattern from a
    dataset card could then take exponential time.
    """
    names = path.split("/")
    return any(_matches(names, _split_pattern(pattern, is_anchored)) for pattern in patterns)


def escape_brackets(pattern: str, paths: Iterable[str]) -> str:
    """Return a pattern whose brackets are literal if a path has them, as in `img[1].jpg`, and not a set."""
    literal = pattern.replace("[", "[[]")
    return literal if literal != pattern and any(matches_any(one, [literal]) for one in paths) else pattern


@lru_cache(maxsize=1 << 12)
def _split_pattern(pattern: str, is_anchored: bool) -> tuple[str, ...]:
    parts = tuple(part for part in as_path(pattern).split("/") if part not in ("", "."))
    return parts if is_anchored or "/" in pattern.rstrip("/") else ("**", *parts)


def _matches(names: list[str], parts: tuple[str, ...]) -> bool:
    matched = {0}  # The numbers of leading names that the parts so far can match.
    for part in parts:
        if part == "**":
            matched = set(range(min(matched), len(names) + 1))
        else:
            matched = {
                count + 1 for count in matched if count < len(names) and fnmatchcase(names[count], part)
            }
        if not matched:
            return False
    return True
