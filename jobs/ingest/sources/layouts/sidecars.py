"""Parse the `.json` sidecar of an image or video, which holds its metadata and perhaps its caption."""

from __future__ import annotations

import json
from typing import Any

from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, UNREADABLE
from nextscale.jobs.ingest.sources.layouts.caption_files import decode_caption
from nextscale.jobs.ingest.sources.tabular.values import json_value

MAX_INFO_BYTES = 32 << 20
"""The maximum size of yt-dlp's `.info.json`, which lists every format and subtitle that a site offers."""

# fmt: off
_INFO_KEYS = (
    "id", "title", "description", "uploader", "channel", "license", "webpage_url", "upload_date", "duration",
    "tags", "categories", "language", "age_limit", "view_count", "like_count",
)
"""The keys of yt-dlp's `.info.json` that describe the video. Other keys may hold cookies."""
# fmt: on


def parse_info(data: bytes | None) -> dict[str, Any]:
    """Parse the `.info.json` that yt-dlp writes beside a video, or return `{UNREADABLE: why}`."""
    if data is not None and len(data) > MAX_INFO_BYTES:
        return {UNREADABLE: f"its .info.json has more than {MAX_INFO_BYTES:,} bytes"}
    try:
        values = json.loads(data or b"")
        return {key: json_value(values[key]) for key in _INFO_KEYS if values.get(key) is not None}
    except ValueError, AttributeError, RecursionError:
        return {UNREADABLE: "its .info.json is not a JSON object"}


def parse_sidecar(data: bytes | None) -> dict[str, Any]:
    """Parse a `.json` sidecar into a dictionary, or return `{UNREADABLE: why}` if it is unusable.

    The caller need only read `MAX_CAPTION_BYTES` + 1 bytes, because a longer file is unusable.
    """
    if data is not None and len(data) > MAX_CAPTION_BYTES:
        return {UNREADABLE: f"its .json has more than {MAX_CAPTION_BYTES:,} bytes"}
    try:
        values = json_value(json.loads(decode_caption(data or b"")[0] or ""))
    except ValueError, RecursionError:
        values = None
    return values if isinstance(values, dict) else {UNREADABLE: "its .json is not a JSON object"}
