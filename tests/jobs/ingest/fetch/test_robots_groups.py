"""Which group of a robots.txt applies, and which paths it disallows, by RFC 9309. Nothing is fetched."""

import asyncio

import pytest

from nextscale.jobs.ingest.fetch.client import parse_url
from nextscale.jobs.ingest.fetch.outcome import RefusedError
from nextscale.jobs.ingest.fetch.robots import Robots

ALL = "User-agent: *\n"


def allows(text, path="/a.jpg", agents=()):
    async def download(_url):
        return text

    try:
        asyncio.run(Robots(download, agents).check(parse_url(f"http://example.test{path}"), 1))
    except RefusedError:
        return False
    return True


@pytest.mark.parametrize(
    ("text", "agents", "allowed"),
    [
        (ALL + "Disallow: /\n\nUser-agent: next\nAllow: /", [], False),
        (ALL + "Allow: /\n\nUser-agent: Google\nDisallow: /", ["Google-Extended"], True),
        ("User-agent: nextscale/1.0\nDisallow: /", [], False),
        ("User-agent: GPTBot/1.0\nDisallow: /", ["GPTBot"], False),
        ("User-agent: GPTBot\nDisallow: /", [], True),
        (ALL + "Crawl-delay: 10\nUser-agent: BadBot\nDisallow: /", [], False),
        ("User-agent: nextscale\nSitemap: /map.xml\n\n# and\nUser-agent: GPTBot\nDisallow: /", [], False),
        (ALL + "Disallow:\nUser-agent: BadBot\nDisallow: /", [], True),
        (
            "User-agent: nextscale\nDisallow: /x\nUser-agent: o\nAllow:\nuser-agent:NextScale\nDisallow: /a",
            [],
            False,
        ),
        (ALL + "Disallow: /\nUser-agent: nextscale", [], True),
        ("User-agent: *\rDisallow: / # all\r", [], False),
        ("Disallow: /\n" + ALL + "Allow: /b", [], True),
    ],
)
def test_groups(text, agents, allowed):
    assert allows(text, agents=agents) is allowed


@pytest.mark.parametrize(
    ("rules", "path", "allowed"),
    [
        ("Allow: /p/\nDisallow: /p/a.gif", "/p/a.gif", False),
        ("Disallow: /a\nAllow: /a", "/a", True),
        ("Disallow: /*.gif$", "/a/b.gif", False),
        ("Disallow: /*.gif$", "/a/b.gif?x", True),
        ("Disallow: /ツ", "/%E3%83%84", False),
        ("Disallow: /baz", "/%62%61%7A", False),
        ("Disallow: /a-%2A.png", "/a-*.png", False),
        ("Disallow: /a-%24", "/a-$", False),
        ("Disallow: /i?u=https://a.b", "/i?u=https%3A%2F%2Fa.b", False),
        ("Disallow: /private/", "/x/../private/a.jpg", False),
    ],
)
def test_paths(rules, path, allowed):
    assert allows(ALL + rules, path) is allowed
