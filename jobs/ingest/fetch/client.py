"""Download one image from one URL, with redirects, limits and retries.

Any behaviour of a server results in an `Outcome`, never in an exception.
"""

from __future__ import annotations

import asyncio
import hashlib
import random
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from io import FileIO
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar
from urllib.parse import quote, urlsplit

import aiohttp
from yarl import URL

from nextscale import __version__
from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.jobs.ingest.fetch import robots
from nextscale.jobs.ingest.fetch.addresses import Address, PrivateAddressError, guarded_sockets, is_public
from nextscale.jobs.ingest.fetch.answers import (
    AGENT,
    HEAD_BYTES,
    check_robots,
    check_status,
    check_type,
    header_text,
    suffix_of,
)
from nextscale.jobs.ingest.fetch.domains import BlockedDomains
from nextscale.jobs.ingest.fetch.hosts import MAX_WAIT, Hosts
from nextscale.jobs.ingest.fetch.outcome import Outcome, RefusedError, TroubleError
from nextscale.jobs.ingest.sources.settings import Fetch

_T = TypeVar("_T")

_BLOCKED = "blocked_domain"
REDIRECTS = frozenset({301, 302, 303, 307, 308})
_CHUNK = 1 << 16
_ACCEPT = "image/jpeg,image/png,image/webp,image/gif,image/bmp,image/tiff,*/*;q=0.1"


class Client:
    """An HTTP client that downloads images within the limits of a recipe.

    Use it as an async context manager, in a single event loop. `permits` decides which IP addresses may be
    connected to. By default, the recipe's `private_addresses` decides.

    Raises:
        UserError: the list of blocked domains is missing or malformed.
    """

    def __init__(self, limits: Fetch, permits: Callable[[Address], bool] | None = None) -> None:
        self.limits = limits
        self._permits = permits or (lambda address: limits.private_addresses or is_public(address))
        self._hosts = Hosts(limits.connections, limits.per_host)
        self._blocked = BlockedDomains(limits.blocked_domains) if limits.blocked_domains else None
        self._robots = robots.Robots(self._robots_txt, limits.robots_agents)

    async def __aenter__(self) -> Self:
        # The names of dead hosts take long to resolve, and each lookup occupies a thread.
        threads = ThreadPoolExecutor(self.limits.connections, "resolve")
        asyncio.get_running_loop().set_default_executor(threads)
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, socket_factory=guarded_sockets(self._permits)),
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=None),
            cookie_jar=aiohttp.DummyCookieJar(),
            headers={"User-Agent": user_agent(self.limits.contact), "Accept": _ACCEPT},
            skip_auto_headers=["Accept-Encoding"],
            auto_decompress=False,
        )
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._session.close()

    async def fetch(self, url: str, path: Path) -> Outcome:
        """Download an image to `path`, retrying temporary failures, and return the outcome.

        The file is only valid if the outcome's status is `kept`.
        """
        attempt = 0
        while True:
            attempt += 1
            try:
                return await self._attempt(url, path, attempt)
            except RefusedError as refusal:
                if (refusal.http_status or 0) >= 400 and "&amp;" in url:
                    # The URL was probably copied from the HTML source of a page.
                    url = url.replace("&amp;", "&")
                    continue
                return Outcome("rejected", refusal.reason, refusal.detail, refusal.http_status, attempt)
            except TroubleError as trouble:
                wait = _wait(attempt, trouble.wait)
                if attempt >= self.limits.attempts or wait > MAX_WAIT:
                    asked = attempt if trouble.asked else attempt - 1
                    return Outcome("errored", trouble.reason, trouble.detail, trouble.http_status, asked)
            await asyncio.sleep(wait)

    async def _attempt(self, text: str, path: Path, attempt: int) -> Outcome:
        """Make one attempt to download an image, following redirects.

        The time limit covers the requests, but not the wait for a free connection.
        """
        left = self.limits.timeout
        url, hosts = parse_url(text), []
        for _ in range(self.limits.redirects + 1):
            self._check_domain(url)
            if self.limits.respect_robots:
                await self._robots.check(url, attempt)
            hosts.append(str(url.raw_host))
            async with self._hosts.turn(str(url.host)):
                started = asyncio.get_running_loop().time()
                found = await self._request(url, left, partial(self._receive, path=path, attempt=attempt))
                left -= asyncio.get_running_loop().time() - started
            if isinstance(found, Outcome):
                return replace(found, hosts=hosts)
            url = found
        raise RefusedError("too_many_redirects", f"more than {self.limits.redirects} redirects")

    def _check_domain(self, url: URL) -> None:
        if self._blocked and (entry := self._blocked.entry_for(str(url.raw_host))):
            raise RefusedError(_BLOCKED, f"{entry} is on the block list")

    def _is_final(self, outcome: Outcome) -> bool:
        """Return whether the outcome of an earlier download still holds, so the URL needs no new request.

        It does not hold if the download errored or was blocked, or if a kept image may have come from a
        domain that is now blocked.
        """
        if outcome.status == "kept" and self._blocked:
            return outcome.hosts is not None and not any(map(self._blocked.entry_for, outcome.hosts))
        return outcome.status != "errored" and outcome.reason != _BLOCKED

    async def _robots_txt(self, url: URL) -> str:
        """Download a robots.txt as text, following redirects, with the same safeguards as for an image."""
        for _ in range(robots.REDIRECTS + 1):
            self._check_domain(url)
            async with self._hosts.turn(str(url.host)):
                options = {"headers": {"Accept": "text/plain,*/*;q=0.1"}, "auto_decompress": True}
                found = await self._request(url, self.limits.timeout, _rules_or_redirect, **options)
            if isinstance(found, str):
                return found
            url = found
        return ""

    async def _request(
        self,
        url: URL,
        seconds: float,
        receive: Callable[[aiohttp.ClientResponse], Awaitable[_T]],
        **options: Any,
    ) -> _T:
        """Make one GET request, record whether the host answered, and return `receive(response)`."""
        try:
            async with (
                asyncio.timeout(seconds),
                self._session.get(url, allow_redirects=False, **options) as response,
            ):
                found = await receive(response)
        except RefusedError:
            self._hosts.answered(str(url.host))
            raise
        except TroubleError as trouble:
            self._hosts.answered(str(url.host), trouble.wait or 0.0)
            raise
        except (aiohttp.ClientError, OSError, UnicodeError) as error:
            raise_if_disk_full(error)
            explained = self._explain(error)
            if isinstance(explained, TroubleError):
                self._hosts.failed(str(url.host))
            raise explained from error
        self._hosts.answered(str(url.host))
        return found

    async def _receive(self, response: aiohttp.ClientResponse, path: Path, attempt: int) -> Outcome | URL:
        status, headers = response.status, response.headers
        if self.limits.respect_noai:
            # This header is the W3C's opt-out from text and data mining.
            if header_text(headers, "TDM-Reservation") == "1":
                raise RefusedError("noai", "TDM-Reservation: 1", status)
            check_robots(headers.getall("X-Robots-Tag", ()), status, self.limits.robots_agents)
        if status in REDIRECTS and "Location" in headers:
            return parse_url(headers["Location"], response.url)
        check_status(status, headers)
        content_type = header_text(headers, "Content-Type").partition(";")[0].strip()
        check_type(content_type, header_text(headers, "Content-Encoding"), status)
        size, sha256, head = await self._save(response, path)
        return Outcome(
            "kept",
            http_status=status,
            attempts=attempt,
            bytes=size,
            sha256=sha256,
            content_type=content_type or None,
            suffix=suffix_of(head, status),
        )

    async def _save(self, response: aiohttp.ClientResponse, path: Path) -> tuple[int, str, bytes]:
        """Stream the response body to a file, and return its size, its SHA-256 and its first bytes."""
        self._check_size(response.content_length or 0, response.status)
        size, head, checksum = 0, b"", hashlib.sha256()
        with path.open("wb", buffering=0) as file:
            async for chunk in response.content.iter_chunked(_CHUNK):
                size += len(chunk)
                self._check_size(size, response.status)
                head += chunk[: HEAD_BYTES - len(head)]
                checksum.update(chunk)
                write_chunk(file, chunk, path)
        return size, checksum.hexdigest(), head

    def _check_size(self, size: int, status: int) -> None:
        if size > self.limits.max_bytes:
            # The message omits the size, which for a chunked body would depend on the chunk boundaries.
            raise RefusedError("too_many_bytes", f"the limit is {self.limits.max_bytes}", status)

    def _explain(self, error: aiohttp.ClientError | OSError | UnicodeError) -> RefusedError | TroubleError:
        """Convert a network error to a `RefusedError` or `TroubleError` with a fixed message for its cause.

        The error's own text is not reproducible: it may name a port, or whichever failure came first.
        """
        cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
        if isinstance(cause, PrivateAddressError):
            return RefusedError("private_address", str(cause))
        if isinstance(error, aiohttp.InvalidURL | UnicodeError):
            return RefusedError("bad_url", "invalid URL")
        if isinstance(error, aiohttp.ClientConnectorDNSError):
            return TroubleError("unresolved", "the host name cannot be resolved")
        if isinstance(error, aiohttp.ClientSSLError):
            return TroubleError("tls", "no secure (TLS) connection")
        if isinstance(error, TimeoutError):
            return TroubleError("timeout", f"no image within {self.limits.timeout:g} s")
        return TroubleError("connection", "the connection failed or was interrupted")


async def _rules_or_redirect(response: aiohttp.ClientResponse) -> str | URL:
    if response.status in REDIRECTS and "Location" in response.headers:
        return parse_url(response.headers["Location"], response.url)
    return await robots.read_rules(response)


def user_agent(contact: str = "") -> str:
    """Build the User-Agent header that is sent to servers, with the user's contact if one is given."""
    about = f"; {contact}" if contact else ""
    return f"{AGENT}/{__version__} (images for training an image model{about})"


def parse_url(text: str, base: URL | None = None) -> URL:
    """Parse and validate an HTTP or HTTPS URL, resolving it against `base` if that is given.

    The path and query stay as written, because URL signatures cover them. As in browsers, only characters
    that a request cannot contain are escaped.

    Raises:
        RefusedError: with reason `bad_url`, or `bad_scheme` if the URL is not HTTP or HTTPS.
    """
    text = text.strip()
    try:
        url = URL(text) if base is None else base.join(URL(text))
        host, _port = url.host, url.port
        # This rejects names that the resolver would not accept: empty labels, or labels longer than 63
        # characters.
        (url.raw_host or "").encode("idna")
        parts = urlsplit(text)
    except ValueError as error:
        raise RefusedError("bad_url", "not a URL") from error
    if url.scheme not in ("http", "https"):
        raise RefusedError("bad_scheme", f"{url.scheme[:20] or 'no scheme'}, not http or https")
    if not host:
        raise RefusedError("bad_url", "no host")
    path, query = _escape_invalid(parts.path, "^`{}"), _escape_invalid(parts.query)
    site = url.with_path("/") if base is None or parts.netloc else base
    return site.join(URL.build(path=path, query_string=query, encoded=True))


def _escape_invalid(part: str, besides: str = "") -> str:
    """Percent-encode only the invalid characters in a part of a URL, and the characters in `besides`."""
    safe = "".join(chr(code) for code in range(0x21, 0x7F) if chr(code) not in f'"#<>{besides}')
    return quote(part, safe, errors="surrogateescape")


def write_chunk(file: FileIO, chunk: bytes, path: Path) -> None:
    """Write a chunk to a file. A disk error raises `UserError`, because it is not the URL's fault."""
    try:
        while chunk:
            chunk = chunk[file.write(chunk) :]
    except OSError as error:
        fix = "Free up space there or set TMPDIR, then run again"
        raise UserError(f"cannot store images: {error.strerror}", str(path.parent), fix) from error


def _wait(attempt: int, asked: float | None) -> float:
    """Return the seconds to wait before a retry: the server's request or exponential backoff, with jitter."""
    if asked is not None:
        return asked + random.uniform(0, 0.25)
    return min(2.0 ** (attempt - 1), 60.0) * random.uniform(0.25, 0.75)
