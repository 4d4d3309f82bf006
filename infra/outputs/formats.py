"""Check the format versions of stored files.

A release reads every format up to its own, and refuses files in a newer format.
"""

from __future__ import annotations

import json

from nextscale.infra.errors import UserError


class NewerFormatError(UserError):
    """A newer release wrote the file. The file is not damaged, so it must not be removed or rewritten."""


def require_format(found: int, newest: int, what: str, where: str) -> None:
    """Raise an error if a file's format version is newer than this release can read.

    Args:
        found: the format version of the file.
        newest: the newest format version that this release reads.
        what: the kind of file, for example "the manifest".
        where: the path or URI of the file.

    Raises:
        NewerFormatError: `found` is above `newest`. The message tells the user to upgrade.
    """
    if found > newest:
        problem = f"{what} has format {found}, from a newer release; this one reads up to format {newest}"
        raise NewerFormatError(problem, where, "Upgrade nextscale")


def require_json_format(data: bytes, newest: int, what: str, where: str) -> bytes:
    """Check the version in the `format` key of a JSON object, and return the JSON without that key.

    Call this before parsing the other keys, which a newer format may have changed. An object without the key
    has the earliest format. Malformed JSON is returned unchanged, for the caller's parser to report. The
    other arguments are those of `require_format`.

    Raises:
        NewerFormatError: the version is above `newest`.
    """
    try:
        values = json.loads(data)
    except ValueError, RecursionError:
        return data
    if not isinstance(values, dict) or not isinstance(values.get("format"), int):
        return data
    require_format(values.pop("format"), newest, what, where)
    return json.dumps(values).encode()
