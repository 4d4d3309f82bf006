"""Download, cache and apply each site's robots.txt before any of its images or videos is requested.

Section numbers in this file refer to RFC 9309.
"""

from __future__ import annotations

import asyncio
import re
import time
from collections import OrderedDict
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field, replace

import aiohttp
from protego import Protego
from yarl import URL

from nextscale.jobs.ingest.fetch.answers import AGENT, check_status, product_token
from nextscale.jobs.ingest.fetch.outcome import RefusedError, TroubleError

REDIRECTS = 5
"""The maximum number of redirects that are followed to a robots.txt (RFC 9309, section 2.3.1.2)."""

MAX_BYTES = 500 << 10
"""The number of bytes of a robots.txt that are read. Later rules are ignored (RFC 9309, section 2.5)."""

_SECONDS = 24 * 3600.0
"""The number of seconds for which a site's rules are cached (RFC 9309, section 2.4)."""

_SECONDS_IF_UNREACHABLE = 60.0
_SITES = 1024

_RECORD = re.compile(
    r"(?:^|(?<=\r))[ \t]*(user[- ]?agent|allow|dis+al+ow)[ \t]*[: \t]([^#\r\n]*)", re.I | re.M
)
"""The pattern of the User-agent, Allow and Disallow lines of a robots.txt, including common misspellings."""

_Rules = dict[str, Protego]
"""The parsed robots.txt rules of one site, keyed by crawler name."""


@dataclass
class _Site:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    rules: _Rules | RefusedError | TroubleError | None = None
    until: float = 0.0
    attempt: int = 0
    """The attempt number of the image download that last caused the site's robots.txt to be requested.

    After a temporary failure, only a higher attempt requests it again, however many URLs are waiting.
    """


class Robots:
    """A cache of the robots.txt rules of recently used sites, for use within one event loop.

    A site is a combination of scheme, host and port.

    Args:
        download: the function that downloads the text of a robots.txt. It raises `RefusedError` or
            `TroubleError`.
        agents: the names of other crawlers whose rules are obeyed in addition to ours.
    """

    def __init__(self, download: Callable[[URL], Awaitable[str]], agents: Sequence[str]) -> None:
        self._download, self._agents = download, (AGENT, *agents)
        self._sites: OrderedDict[tuple[str, str | None, int | None], _Site] = OrderedDict()

    async def check(self, url: URL, attempt: int) -> None:
        """Check that the site's robots.txt allows a URL to be requested.

        Raises:
            RefusedError: with reason `robots`, or with the reason why the site may not be connected to.
            TroubleError: the robots.txt is unreachable, which forbids all URLs for now (section 2.3.1.4).
        """
        rules = await self._rules(url, attempt)
        if isinstance(rules, RefusedError | TroubleError):
            raise replace(rules)
        # A rule may leave the `:` and `/` of a query unescaped (section 2.2.2), whereas Protego keeps them
        # escaped. So both spellings are checked.
        path, mark, query = url.raw_path_qs.partition("?")
        spellings = {path + mark + query, path + mark + re.sub("(?i)%2f", "/", re.sub("(?i)%3a", ":", query))}
        for agent, own in rules.items():
            if not all(own.can_fetch(f"http://site{one}", AGENT) for one in spellings):
                raise RefusedError("robots", f"robots.txt disallows it for {agent}")

    async def _rules(self, url: URL, attempt: int) -> _Rules | RefusedError | TroubleError:
        key = url.scheme, url.raw_host, url.port
        site = self._sites[key] = self._sites.pop(key, _Site())
        if len(self._sites) > _SITES:
            self._sites.popitem(last=False)
        async with site.lock:
            # A failure is retried as often as one URL would be, however many URLs wait for it.
            is_retry = isinstance(site.rules, TroubleError) and attempt > site.attempt
            if site.rules is None or is_retry or time.monotonic() > site.until:
                site.rules, site.attempt = (
                    await self._download_rules(url.origin().with_path("/robots.txt")),
                    attempt,
                )
                failed = isinstance(site.rules, TroubleError)
                site.until = time.monotonic() + (_SECONDS_IF_UNREACHABLE if failed else _SECONDS)
            return site.rules

    async def _download_rules(self, url: URL) -> _Rules | RefusedError | TroubleError:
        try:
            text = await self._download(url)
            return {agent: _rules_for(text, agent) for agent in self._agents}
        except RefusedError as refusal:
            return replace(refusal)  # The copy has no traceback, so it keeps no stack frames alive.
        except TroubleError as trouble:
            why = trouble.detail if trouble.http_status else "no answer"
            return replace(trouble, detail=f"robots.txt is unreachable: {why}")


def _rules_for(text: str, agent: str) -> Protego:
    """Parse the robots.txt rules of all groups that name an agent, or else of `*` (section 2.2.1).

    Protego is only used to match paths. Its own grouping would apply the rules for `next` to `nextscale`, and
    would let a line such as `Crawl-delay` end a group's list of agents (section 2.2.4).
    """
    found: dict[str, list[str]] = {product_token(agent): [], "*": []}
    named, group, has_rules = set[str](), set[str](), False
    for key, value in _RECORD.findall(text):
        if key.lower().startswith("user"):
            group, has_rules = {product_token(value), *(() if has_rules else group)} & found.keys(), False
            named |= group
        else:
            has_rules = True
            for name in group:
                found[name].append(f"{'Allow' if key.lower() == 'allow' else 'Disallow'}: {value.strip()}")
    own = next((rules for name, rules in found.items() if name in named), [])
    return Protego.parse("\n".join(["User-agent: *", *own]))


async def read_rules(response: aiohttp.ClientResponse) -> str:
    """Read the text of a robots.txt response. It is empty if the site serves none (section 2.3.1.3).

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
    return decode_rules(bytes(data))


def decode_rules(data: bytes) -> str:
    """Return the text of a robots.txt, given at most `MAX_BYTES` + 1 of its bytes."""
    # The cut-off line is dropped, because half a rule would match more than the whole.
    if len(data) > MAX_BYTES:
        data = data[: max(data.rfind(b"\n"), data.rfind(b"\r"), 0)]
    # The byte order mark is removed. The parser would take it for part of the first line, and lose the first
    # group.
    return data.decode("utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig", "replace")
