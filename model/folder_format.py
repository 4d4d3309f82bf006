"""Check the format version of a model's folder: the key `format` in its JSON files, or 1 without it.

A file has the lowest format that can hold it. The key is omitted for format 1, because the bytes of a
model are part of the fingerprint of every output made with it.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

FORMAT = 2
"""The newest model format version. Increase it for any change that a reader of this format would misread.

That includes every new key or weight that such a reader would refuse.
"""


def read_config(path: Path) -> dict[str, Any]:
    """Read a model's JSON config file, check its format version, and return its other keys and values.

    Raises:
        ValueError: the file is not a JSON object, or a newer release wrote it.
    """
    values = json.loads(path.read_text(encoding="utf-8"))
    if not isinstance(values, dict):
        raise ValueError(f"{path}: not a JSON object")
    if (found := values.pop("format", 1)) not in range(1, FORMAT + 1):
        raise ValueError(f"{path} has format {found!r}, this release reads up to {FORMAT}: upgrade nextscale")
    return values
