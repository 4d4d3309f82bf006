"""Parse the `.json` sidecar of an image or video, which holds its metadata and perhaps its caption."""

from __future__ import annotations

import json
from typing import Any

from nextscale.jobs.sources import MAX_CAPTION_BYTES, UNREADABLE
from nextscale.jobs.sources.layouts.caption_files import decode_caption
from nextscale.jobs.sources.values import json_value


def parse_sidecar(data: bytes | None) -> dict[str, Any]:
    """Parse a `.json` sidecar into a dictionary, or return `{UNREADABLE: why}` if it is unusable.

    The caller need only read `MAX_CAPTION_BYTES` + 1 bytes, because a longer file is unusable.
    """
    if data is not None and len(data) > MAX_CAPTION_BYTES:
        return {UNREADABLE: f"its .json has more than {MAX_CAPTION_BYTES:,} bytes"}
    try:
        values = json_value(json.loads(decode_caption(data or b"")[0] or ""))
    except (ValueError, RecursionError):
        values = None
    return values if isinstance(values, dict) else {UNREADABLE: "its .json is not a JSON object"}
