"""Versions of stored files. A reader takes every format up to its own, and refuses later ones."""

from __future__ import annotations

import json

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


def require_json_format(data: bytes, newest: int, what: str, where: str) -> bytes:
    """`require_format` for the key `format` of a JSON object; without the key, it has the earliest format.

    Call this before parsing the rest, which a later format may have changed.

    Returns:
        The content without that key. Malformed content passes unchanged, for the caller's parser to report.
    """
    try:
        values = json.loads(data)
    except (ValueError, RecursionError):
        return data
    if not isinstance(values, dict) or not isinstance(values.get("format"), int):
        return data
    require_format(values.pop("format"), newest, what, where)
    return json.dumps(values).encode()
