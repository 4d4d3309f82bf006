"""Download videos from YouTube and other sites with yt-dlp, which is an optional dependency.

Only the URL template in the recipe decides which servers are contacted. Video lists only fill in the ids.
"""

from __future__ import annotations

import hashlib
import logging
import re
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.jobs.ingest.sources import VideoRecord

MAX_HEIGHT = 1080
"""The maximum height in pixels of the video variant to download, if the site offers a choice."""

_SECONDS = 30
_ATTEMPTS = 3

_REFUSED = re.compile(r"not a bot|captcha|rate.?limit|try again later", re.IGNORECASE)
"""The pattern of the error messages with which sites rate-limit a client. Such failures are temporary."""

_SILENT = logging.getLogger(f"{__name__}.yt_dlp")
_SILENT.addHandler(logging.NullHandler())
_SILENT.propagate = False


def fetch_video(record: VideoRecord, folder: Path, max_bytes: int, downloads: bool = True) -> VideoRecord:
    """Download a record's video into a folder unless it is already there, and return the updated record.

    On success, the record's `video` is the file's path. On failure, its `reason` is `unavailable`,
    `too_many_bytes`, or `not_fetched` if a retry may succeed. Without `downloads`, only the folder is read.

    Raises:
        UserError: yt-dlp is not installed, or the disk is full.
    """
    assert record.url is not None, f"{record.source} has no URL"
    place = folder / hashlib.sha256(record.url.encode()).hexdigest()[:32]
    if not downloads and not place.exists():
        return replace(record, reason="unavailable", detail="it has not been downloaded")
    problem = _fetch(record.url, place, max_bytes)
    if problem is not None:
        return replace(record, reason=problem[0], detail=problem[1])
    return replace(record, video=str(place))


@lru_cache(maxsize=64)
def _fetch(url: str, place: Path, max_bytes: int) -> tuple[str, str] | None:
    """Download a video unless its file exists. Return None on success, or the failure's reason and detail.

    The result is cached, because many clips come from the same video and sites block clients that ask too
    often.
    """
    if place.exists():
        return None
    place.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=place.parent, prefix=".fetching-") as temporary:
        problem = _download(url, Path(temporary) / "video", max_bytes)
        if problem is None:
            (Path(temporary) / "video").replace(place)
        return problem


def _download(url: str, place: Path, max_bytes: int) -> tuple[str, str] | None:
    """Download a video with yt-dlp. Return None on success, or the failure's reason and detail."""
    try:
        from yt_dlp import YoutubeDL
        from yt_dlp.utils import DownloadError
    except ImportError as error:
        fix = "Install it: pip install 'nextscale[videos]'"
        raise UserError("videos cannot be fetched without yt-dlp", url, fix) from error
    options = {
        "format": f"bv*[height<=?{MAX_HEIGHT}]/bv*/b",  # The audio is not needed.
        "outtmpl": {"default": str(place).replace("%", "%%")},
        "max_filesize": max_bytes,
        "socket_timeout": _SECONDS,
        "retries": _ATTEMPTS,
        "noplaylist": True,
        "cachedir": False,
        "fixup": "never",
        "noprogress": True,
        "logger": _SILENT,
    }
    try:
        with YoutubeDL(options) as client:
            client.download([url])
    except DownloadError as error:
        raise_if_disk_full(error, str(place.parent.parent), "XDG_CACHE_HOME")
        detail = " ".join(str(error).removeprefix("ERROR: ").split())[:200]
        return ("not_fetched" if _is_temporary(error) else "unavailable"), detail
    if not place.exists():  # yt-dlp skips a file that is too large, and only reports that in its log.
        return "too_many_bytes", f"the limit is {max_bytes}"
    return None


def _is_temporary(error: BaseException) -> bool:
    """Return whether a download failed because of the network, the server or a rate limit."""
    from yt_dlp.networking.exceptions import HTTPError, TransportError

    return _REFUSED.search(str(error)) is not None or any(
        isinstance(cause, TransportError)
        or (isinstance(cause, HTTPError) and (cause.status == 429 or cause.status >= 500))
        for cause in _causes(error)
    )


def _causes(error: Any) -> Iterator[BaseException]:
    """Yield a yt-dlp error and all the errors that caused it, directly or indirectly."""
    seen: list[Any] = [error]
    for one in seen:
        more = (
            one.__cause__,
            one.__context__,
            getattr(one, "cause", None),
            *(getattr(one, "exc_info", None) or ()),
        )
        seen += (cause for cause in more if isinstance(cause, BaseException) and cause not in seen)
    yield from seen
