"""Download one large file of any type, such as an archive, and continue after an interruption."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, TypeVar

import aiohttp
from yarl import URL

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.reporter import Reporter
from nextscale.jobs.ingest.fetch.answers import check_status, header_text
from nextscale.jobs.ingest.fetch.client import REDIRECTS, Client, parse_url, write_chunk
from nextscale.jobs.ingest.fetch.outcome import Outcome, RefusedError, TroubleError
from nextscale.jobs.ingest.sources.settings import Fetch

_T = TypeVar("_T")

_MAX_SECONDS = 24 * 3600.0
_MAX_SILENT_SECONDS = 30.0
"""The time for which a server may send nothing. A slow download that advances is not aborted."""
_PARTIAL_CONTENT, _BAD_RANGE = 206, 416


def download_file(url: str, path: Path, max_bytes: int, report: Reporter, is_private: bool = False) -> None:
    """Download a URL to `path`, unless that file exists. The file appears only when it is complete.

    An interrupted download leaves files whose names start with the name of `path`. The next call continues
    from them, if the server confirms that its file is unchanged.

    Args:
        url: the HTTP or HTTPS address.
        path: the file to write, in a folder that exists.
        max_bytes: the size above which the download is refused.
        report: the receiver of the progress, in MB.
        is_private: whether the address may lead to loopback or a private network.

    Raises:
        UserError: the download failed, even after retries.
    """
    if path.exists():
        return
    limits = Fetch(
        max_bytes=max_bytes,
        timeout=_MAX_SECONDS,
        private_addresses=is_private,
        connections=1,
        respect_robots=False,  # One file that the user has asked for is no crawl.
    )
    client = _FileClient(limits, path, report)

    async def fetch() -> Outcome:
        async with client:
            return await client.fetch(url, client.partial)

    outcome = asyncio.run(fetch())
    if outcome.status != "kept":
        raise UserError(f"cannot be downloaded ({outcome.reason}: {outcome.detail})", url, "Try again later")
    client.partial.replace(path)
    client.version.unlink(missing_ok=True)


class _FileClient(Client):
    """A client for a single file of any type, which requests only the bytes that are not on disk yet.

    Attributes:
        partial: the file with the bytes that have arrived.
        version: the file with the ETag of those bytes.
    """

    def __init__(self, limits: Fetch, path: Path, report: Reporter) -> None:
        super().__init__(limits)
        self.partial, self.version = Path(f"{path}.partial"), Path(f"{path}.etag")
        self._report = report

    async def _request(
        self,
        url: URL,
        seconds: float,
        receive: Callable[[aiohttp.ClientResponse], Awaitable[_T]],
        **options: Any,
    ) -> _T:
        headers = {"Accept": "*/*"}
        if start := self._count_reusable_bytes():
            headers |= {"Range": f"bytes={start}-", "If-Range": self.version.read_text()}
        silence = aiohttp.ClientTimeout(sock_connect=_MAX_SILENT_SECONDS, sock_read=_MAX_SILENT_SECONDS)
        return await super()._request(url, seconds, receive, headers=headers, timeout=silence, **options)

    async def _receive(self, response: aiohttp.ClientResponse, path: Path, attempt: int) -> Outcome | URL:
        if response.status in REDIRECTS and "Location" in response.headers:
            return parse_url(response.headers["Location"], response.url)
        size = self._prepare_partial_file(response)
        total = size + response.content_length if response.content_length else 0
        self._check_size(total, response.status)
        with path.open("ab", buffering=0) as file:
            async for chunk in response.content.iter_any():
                size += len(chunk)
                self._check_size(size, response.status)
                write_chunk(file, chunk, path)
                self._report.progress(size // 10**6, max(size, total) // 10**6, "MB")
        return Outcome("kept", http_status=response.status, attempts=attempt, bytes=size)

    def _prepare_partial_file(self, response: aiohttp.ClientResponse) -> int:
        """Return the offset at which a response's body starts, and empty the partial file if that is 0."""
        status, headers = response.status, response.headers
        if status in (_PARTIAL_CONTENT, _BAD_RANGE):
            start = self._count_reusable_bytes()
            is_rest = header_text(headers, "Content-Range").startswith(f"bytes {start}-")
            # Some servers ignore If-Range, and send a part of a changed file.
            if start and is_rest and headers.get("ETag") == self.version.read_text():
                return start
            self.version.unlink(missing_ok=True)
            raise TroubleError("connection", "the server cannot continue the download", status, wait=0.0)
        check_status(status, headers)
        if header_text(headers, "Content-Type").startswith("text/html"):
            raise RefusedError("not_a_file", "the server sent a web page", status)
        self.version.unlink(missing_ok=True)
        self.partial.write_bytes(b"")
        # A weak ETag, which starts with `W/`, does not promise equal bytes.
        if (etag := headers.get("ETag", "")).startswith('"') and etag.isascii():
            storage.publish_bytes(str(self.version), etag.encode())
        return 0

    def _count_reusable_bytes(self) -> int:
        return self.partial.stat().st_size if self.partial.exists() and self.version.exists() else 0

    def _explain(self, error: aiohttp.ClientError | OSError | UnicodeError) -> RefusedError | TroubleError:
        if isinstance(error, TimeoutError):
            return TroubleError("timeout", f"no data for {_MAX_SILENT_SECONDS:g} s")
        return super()._explain(error)
