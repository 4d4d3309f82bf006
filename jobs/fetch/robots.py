"""robots.txt (RFC 9309): the rules of each site, asked for once and before any of its images."""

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

from nextscale.jobs.fetch.answers import AGENT, check_status, product_token
from nextscale.jobs.fetch.outcome import RefusedError, TroubleError

REDIRECTS = 5
"""That are followed to a robots.txt (section 2.3.1.2)."""

MAX_BYTES = 500 << 10
"""Rules after these are ignored (section 2.5)."""

_SECONDS = 24 * 3600.0
"""For which rules are used (section 2.4)."""

_SECONDS_IF_UNREACHABLE = 60.0
_SITES = 1024

_RECORD = re.compile(
    r"(?:^|(?<=\r))[ \t]*(user[- ]?agent|allow|dis+al+ow)[ \t]*[: \t]([^#\r\n]*)", re.I | re.M
)
"""The lines that make up groups, also in common misspellings."""

_Rules = dict[str, Protego]
"""By agent."""


@dataclass
class _Site:
    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    rules: _Rules | RefusedError | TroubleError | None = None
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
        # A rule may have the `:` and `/` of a query unescaped (section 2.2.2); Protego keeps them escaped.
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
                site.rules, site.attempt = await self._ask(url.origin().with_path("/robots.txt")), attempt
                failed = isinstance(site.rules, TroubleError)
                site.until = time.monotonic() + (_SECONDS_IF_UNREACHABLE if failed else _SECONDS)
            return site.rules

    async def _ask(self, url: URL) -> _Rules | RefusedError | TroubleError:
        try:
            text = await self._download(url)
            return {agent: _rules_for(text, agent) for agent in self._agents}
        except RefusedError as refusal:
            return replace(refusal)  # without the frames that it holds
        except TroubleError as trouble:
            why = trouble.detail if trouble.http_status else "no answer"
            return replace(trouble, detail=f"robots.txt is unreachable: {why}")


def _rules_for(text: str, agent: str) -> Protego:
    """The rules of all groups that name an agent, else of those for `*` (section 2.2.1).

    Protego only matches the paths. It would take `next` for `nextscale`, and let a record such as
    `Crawl-delay` end a group's list of agents (section 2.2.4).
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
