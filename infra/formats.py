"""Versions of stored files. A reader takes every format up to its own, and refuses later ones."""

from __future__ import annotations

import json
from typing import Any

from nextscale.infra.errors import UserError


class NewerFormatError(UserError):
    """A later release wrote the file. It is not damaged, so it must be neither removed nor written again."""


def require_format(found: int, newest: int, what: str, where: str) -> None:
    """Refuse a file that a later release wrote.

    Args:
        found: the file's format.
        newest: the latest format that this release reads.
        what: the kind of file, for example "the manifest".
        where: its path or URI.

    Raises:
        NewerFormatError: says to upgrade.
    """
    if found > newest:
        problem = f"{what} has format {found}, from a newer release; this one reads up to format {newest}"
        raise NewerFormatError(problem, where, "Upgrade nextscale")


def require_json_format(data: bytes, newest: int, what: str, where: str) -> None:
    """`require_format` for the key `format` of a JSON object; a file without that key has format 1.

    Call this before parsing the rest, which a later format may have changed. Malformed content passes, for
    the caller's parser to report.
    """
    try:
        found: Any = json.loads(data)["format"]
    except (ValueError, TypeError, KeyError, RecursionError):
        return
    if isinstance(found, int):
        require_format(found, newest, what, where)
