"""Download videos from YouTube and other sites with yt-dlp, which is an optional dependency.

Only the URL template in the recipe decides which servers are contacted. Video lists only fill in the ids.
A video's URL is checked against its site's robots.txt. The further requests that yt-dlp makes for it are not.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from yarl import URL

from nextscale.infra.errors import UserError
from nextscale.infra.files.checksums import is_intact, record_checksum
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.jobs.ingest.fetch import robots
from nextscale.jobs.ingest.fetch.answers import check_status
from nextscale.jobs.ingest.fetch.client import parse_url, user_agent
from nextscale.jobs.ingest.fetch.outcome import RefusedError, TroubleError
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.settings import Mix, Source, VideoListSource

MAX_HEIGHT = 1080
"""The maximum height in pixels of the video variant to download, if the site offers a choice."""

_SECONDS = 30
_ATTEMPTS = 3

_REFUSED = re.compile(r"not a bot|captcha|rate.?limit|try again later", re.IGNORECASE)
"""The pattern of the error messages with which sites rate-limit a client. Such failures are temporary."""

_SILENT = logging.getLogger(f"{__name__}.yt_dlp")
_SILENT.addHandler(logging.NullHandler())
_SILENT.propagate = False

_OPTIONS = {"socket_timeout": _SECONDS, "cachedir": False, "logger": _SILENT}

Problem = tuple[str, str]
"""The reason and the detail of a failed download."""

_MAX_PROBLEMS = 64
_PROBLEMS: dict[tuple[str, Path, int, bool], Problem] = {}
"""The latest failures. Many clips come from the same video, and sites block clients that ask too often."""


def list_unchecked_prefixes(source: Source) -> list[str]:
    """Return the beginnings of the video URLs for which a source switches `respect_robots` off."""
    parts = source.parts.values() if isinstance(source, Mix) else [source]
    lists = (one for one in parts if isinstance(one, VideoListSource) and one.address)
    return [one.address.partition("{id}")[0] for one in lists if not one.respect_robots]


def fetch_video(
    record: VideoRecord, folder: Path, max_bytes: int, downloads: bool = True, unchecked: Sequence[str] = ()
) -> VideoRecord:
    """Download a record's video into a folder unless it is there and intact, and return the updated record.

    On success, the record's `video` is the file's path. On failure, its `reason` is `unavailable`, `robots`,
    `too_many_bytes`, or `not_fetched` if a retry may succeed.

    Args:
        downloads: if false, only the folder is read.
        unchecked: the beginnings of the URLs to which robots.txt is not applied.

    Raises:
        UserError: yt-dlp is not installed, or the disk is full.
    """
    assert record.url is not None, f"{record.source} has no URL"
    place = folder / hashlib.sha256(record.url.encode()).hexdigest()[:32]
    if is_intact(place):
        return replace(record, video=str(place))
    if not downloads:
        return replace(record, reason="unavailable", detail="it has not been downloaded")
    request = record.url, place, max_bytes, not record.url.startswith(tuple(unchecked))
    if (problem := _PROBLEMS.get(request) or _fetch(*request)) is None:
        return replace(record, video=str(place))
    _PROBLEMS[request] = problem
    if len(_PROBLEMS) > _MAX_PROBLEMS:
        del _PROBLEMS[next(iter(_PROBLEMS))]
    return replace(record, reason=problem[0], detail=problem[1])


def _fetch(url: str, place: Path, max_bytes: int, respects_robots: bool) -> Problem | None:
    """Download a video to its place in the cache, and record its checksum. Return None on success."""
    try:
        import yt_dlp  # noqa: F401
    except ImportError as error:
        fix = "Install it: pip install 'nextscale[videos]'"
        raise UserError("videos cannot be fetched without yt-dlp", url, fix) from error
    if respects_robots and (problem := _check_robots(url)):
        return problem
    place.parent.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=place.parent, prefix=".fetching-") as temporary:
        problem = _download(url, Path(temporary) / "video", max_bytes)
        if problem is None:
            (Path(temporary) / "video").replace(place)
            record_checksum(place)
        return problem


def _check_robots(url: str) -> Problem | None:
    """Return the problem if a site's robots.txt forbids a URL, or is unreachable."""
    for attempt in range(1, _ATTEMPTS + 1):
        try:
            asyncio.run(_ROBOTS.check(parse_url(url), attempt))
        except RefusedError as refusal:
            return refusal.reason, refusal.detail
        except TroubleError as trouble:
            detail = trouble.detail
        else:
            return None
    return "not_fetched", detail


async def _download_robots(url: URL) -> str:
    """Download a robots.txt with yt-dlp, so that the request goes through the same proxy as the videos."""
    from yt_dlp import YoutubeDL
    from yt_dlp.networking import Request
    from yt_dlp.networking.exceptions import HTTPError, RequestError

    request = Request(str(url), headers={"User-Agent": user_agent()})
    try:
        with YoutubeDL(dict(_OPTIONS)) as client, client.urlopen(request) as response:
            return robots.decode_rules(response.read(robots.MAX_BYTES + 1))
    except HTTPError as error:
        error.close()
        with suppress(RefusedError):  # The site has no rules.
            check_status(error.status, {})
        return ""
    except RequestError as error:
        raise TroubleError("connection", str(error)) from error


_ROBOTS = robots.Robots(_download_robots, ())


def _download(url: str, place: Path, max_bytes: int) -> Problem | None:
    """Download a video with yt-dlp. Return None on success."""
    from yt_dlp import YoutubeDL
    from yt_dlp.utils import DownloadError

    options = _OPTIONS | {
        "format": f"bv*[height<=?{MAX_HEIGHT}]/bv*/b",  # The audio is not needed.
        "outtmpl": {"default": str(place).replace("%", "%%")},
        "max_filesize": max_bytes,
        "retries": _ATTEMPTS,
        "noplaylist": True,
        "fixup": "never",
        "noprogress": True,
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
