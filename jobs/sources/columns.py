"""Find the columns of a table by name, however the name is spelled."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence

from nextscale.infra.errors import UserError


def column_key(name: str) -> str:
    """What spellings of a name share: `videoID`, `Video ID` and `video_id` give the same."""
    return re.sub(r"[\W_]+", "", name.casefold())


def find_column(columns: Sequence[str], names: Iterable[str], uri: str) -> str | None:
    """The column with the first of the names that there is: as written, or else in any spelling.

    Raises:
        UserError: several columns have that name.
    """
    for name in names:
        found = [column for column in columns if column == name]
        found = found or [column for column in columns if column_key(column) == column_key(name) != ""]
        if len(found) > 1:
            raise UserError(f"several columns are called {name!r}", uri, "Rename or remove all but one")
        if found:
            return found[0]
    return None


def listed(columns: Iterable[str]) -> str:
    """Names of columns for a message, of limited length and without control characters."""
    text = ", ".join(name if name.isprintable() and name else repr(name) for name in columns)
    return (text if len(text) <= 400 else f"{text[:400]}...") or "none"
