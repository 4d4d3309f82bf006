"""Find the columns of a table by name, however the name is spelled."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from nextscale.infra.errors import UserError


def column_key(name: str) -> str:
    """Normalise a column name, so that `videoID`, `Video ID` and `video_id` all give the same key."""
    return re.sub(r"[\W_]+", "", name.casefold())


def find_column(columns: Sequence[str], names: Iterable[str], uri: str) -> str | None:
    """Return the column that matches the earliest of `names`, or None if no name matches.

    An exact match is preferred. Otherwise, case, spaces and punctuation are ignored.

    Raises:
        UserError: several columns match that name.
    """
    for name in names:
        found = [column for column in columns if column == name]
        found = found or [column for column in columns if column_key(column) == column_key(name) != ""]
        if len(found) > 1:
            raise UserError(f"several columns are called {name!r}", uri, "Rename or remove all but one")
        if found:
            return found[0]
    return None


def format_columns(columns: Iterable[str]) -> str:
    """Join column names for an error message, escaping control characters and limiting the length."""
    text = ", ".join(name if name.isprintable() and name else repr(name) for name in columns)
    return (text if len(text) <= 400 else f"{text[:400]}...") or "none"
