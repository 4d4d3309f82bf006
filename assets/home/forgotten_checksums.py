"""This module stores the checksums of the images that forgotten documents had.

A frame of a clip or a cropped photo differs from the source's file, so it has no signature. Once `clean` has
removed its document, only this list lets a purge recognise it. A purge erases such an image only if no
remaining document shows it.
"""

from __future__ import annotations

import json
from collections.abc import Iterable

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format

FILE = "forgotten-checksums.json"
_FORMAT = 1


def read_checksums(home: str) -> set[bytes]:
    """Return the binary SHA-256 of each image that a forgotten document had.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    if (data := storage.find_bytes(uri := storage.join(home, FILE))) is None:
        return set()
    try:
        return set(
            map(bytes.fromhex, json.loads(require_json_format(data, _FORMAT, "the list", uri))["sha256"])
        )
    except (ValueError, TypeError, LookupError) as error:
        fix = "Restore the file. Or delete it, and run `nextscale clean --compact` after the purge"
        raise UserError("the checksums of forgotten images are damaged", uri, fix) from error


def add_checksums(home: str, checksums: Iterable[bytes]) -> None:
    """Add binary checksums to the home's list."""
    known = read_checksums(home)
    if (every := known.union(checksums)) != known:
        text = json.dumps({"format": _FORMAT, "sha256": sorted(one.hex() for one in every)}, indent=1)
        storage.publish_bytes(storage.join(home, FILE), text.encode())
