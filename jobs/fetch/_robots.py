"""robots.txt (RFC 9309): the rules of each site, asked for once and before any of its images."""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace

import aiohttp
from protego import Protego
from yarl import URL

from nextscale.jobs.fetch.answers import AGENT, check_status
from nextscale.jobs.fetch.outcome import RefusedError, TroubleError

REDIRECTS = 5
"""That are followed to a robots.txt (section 2.3.1.2)."""

MAX_BYTES = 500 << 10
"""Rules after these are ignored (section 2.5)."""

_SECONDS = 24 * 3600.0
"""For which rules are used (section 2.4)."""

_SECONDS_IF_UNREACHABLE = 60.0
_SITES = 1024


@dataclass
class _Site:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    rules: Protego | RefusedError | TroubleError | None = None
    until: float = 0.0
    attempt: int = 0
    """Of the URL for which the rules were asked for."""


class Robots:
    """The rules of the sites that were used last, in one event loop. A site is a scheme, a host and a port.

    Args:
        download: gets the text behind the URL of a robots.txt; raises `RefusedError` or `TroubleError`.
        agents: other crawlers whose rules are obeyed as well as ours.
    """

    def __init__(self, download: Callable[[URL], Awaitable[str]], agents: Sequence[str]) -> None:
        self._download, self._agents = download, (AGENT, *agents)
        self._sites: OrderedDict[tuple[str, str | None, int | None], _Site] = OrderedDict()

    async def check(self, url: URL, attempt: int) -> None:
        """Check that a URL may be requested.

        Raises:
            RefusedError: `robots`, or why its site may not be connected to.
            TroubleError: the rules are unreachable, which forbids everything for now (section 2.3.1.4).
        """
        rules = await self._rules(url, attempt)
        if isinstance(rules, RefusedError | TroubleError):
            raise replace(rules)
        for agent in self._agents:
            if not rules.can_fetch(f"http://site{url.raw_path_qs}", agent):
                raise RefusedError("robots", f"robots.txt disallows it for {agent}")

    async def _rules(self, url: URL, attempt: int) -> Protego | RefusedError | TroubleError:
        key = url.scheme, url.raw_host, url.port
        site = self._sites[key] = self._sites.pop(key, _Site())
        if len(self._sites) > _SITES:
            self._sites.popitem(last=False)
        async with site.lock:
            # A failure is retried as often as one URL would be, however many URLs wait for it.
            is_retry = isinstance(site.rules, TroubleError) and attempt > site.attempt
            if site.rules is None or is_retry or time.monotonic() > site.until:
                site.rules, site.attempt = await self._ask(url.origin().with_path("/robots.txt")), attempt
                failed = isinstance(site.rules, TroubleError)
                site.until = time.monotonic() + (_SECONDS_IF_UNREACHABLE if failed else _SECONDS)
            return site.rules

    async def _ask(self, url: URL) -> Protego | RefusedError | TroubleError:
        try:
            return Protego.parse(await self._download(url))
        except RefusedError as refusal:
            return replace(refusal)  # without the frames that it holds
        except TroubleError as trouble:
            why = trouble.detail if trouble.http_status else "no answer"
            return replace(trouble, detail=f"robots.txt is unreachable: {why}")


async def read_rules(response: aiohttp.ClientResponse) -> str:
    """The text of a robots.txt; empty if the site has none for us (section 2.3.1.3).

    Raises:
        TroubleError: the server fails, or is busy.
    """
    if not 200 <= response.status < 300:
        try:
            check_status(response.status, response.headers)
        except RefusedError:
            return ""
    data = bytearray()
    while len(data) <= MAX_BYTES and (chunk := await response.content.read(MAX_BYTES + 1 - len(data))):
        data += chunk
    if len(data) > MAX_BYTES:  # half a rule would match more than the whole one
        del data[max(data.rfind(b"\n"), data.rfind(b"\r"), 0) :]
    # The parser takes a byte order mark for a part of the first line, and would lose the first group.
    return data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig", "replace")
