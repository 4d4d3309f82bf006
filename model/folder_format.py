"""The format of a model's folder: the key `format` in its JSON files, or 1 if they have none.

The key is left out while the format is 1: release 0.1.1 refuses keys that it does not know, and the bytes of
a model enter the fingerprints of all that is made with it.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

FORMAT = 1
"""Raise it with every key or weight that an earlier release would refuse or misread."""


def read_config(path: Path) -> dict[str, Any]:
    """The values in a JSON file beside a model's weights, without `format`.

    Raises:
        ValueError: it is not a JSON object, or a newer release wrote it.
    """
    values = json.loads(path.read_text(encoding="utf-8"))
    if not isinstance(values, dict):
        raise ValueError(f"{path}: not a JSON object")
    if (found := values.pop("format", 1)) not in range(1, FORMAT + 1):
        raise ValueError(f"{path} has format {found!r}, this release reads up to {FORMAT}: upgrade nextscale")
    return values
