"""Block lists of domains and robots.txt: what they forbid is never requested."""

from __future__ import annotations

import asyncio
import gzip
from ipaddress import IPv4Address

import pytest
from pydantic import ValidationError

from nextscale.infra.errors import UserError
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.ingest.fetch.client import Client, parse_url
from nextscale.jobs.ingest.fetch.domains import BlockedDomains
from nextscale.jobs.ingest.fetch.robots import MAX_BYTES
from nextscale.jobs.ingest.sources.read import read_pictures
from nextscale.jobs.ingest.sources.settings import Fetch, UrlListSource
from nextscale.jobs.ingest.sources.shards import read_shards

PRIVATE = b"User-agent: *\nDisallow: /any/private\n"


@pytest.fixture
def listed(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "caches"))

    def write(text, name="domains.txt"):
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_bytes(text.encode() if isinstance(text, str) else text)
        return str(tmp_path / name)

    return write


@pytest.fixture
def outcomes(tmp_path):
    async def run(urls, limits, permits=None):
        async with Client(limits, permits) as client:
            return await asyncio.gather(*(client.fetch(u, tmp_path / str(n)) for n, u in enumerate(urls)))

    return lambda *arguments: asyncio.run(run(*arguments))


def answer(server, name, status=200, body=b"", **headers):
    server.answers = server.answers | {name: lambda handler, _: handler.say(status, body, headers)}


def test_a_domain_is_blocked_in_every_spelling_and_its_neighbours_are_not(listed):
    blocked = BlockedDomains(
        listed(
            "\ufeffBad.test  # spam\r\n\n*.wild.test\n0.0.0.0 a.test b.test\n! comment\n||ads.test^\n"
            "https://port.test:8443/\nbücher.test\nxn--caf-dma.test.\n192.0.2.1\n[2001:db8::1]\n"
        )
    )

    def is_blocked(host):
        return blocked.entry_for(parse_url(f"http://{host}/a.jpg").raw_host) is not None

    hosts = "bad.test BAD.test:81 x.y.bad.test bad.test. me@bad.test ｂａｄ。test wild.test b.test ads.test "
    hosts += "port.test xn--bcher-kva.test www.BÜCHER.test café.test 192.0.2.1 3221225985 0xc0.0.513 "
    hosts += "[::ffff:192.0.2.1] [2001:0db8:0::1]"
    assert [host for host in hosts.split() if not is_blocked(host)] == []
    others = "notbad.test bad.test.example bad.test@good.test test bucher.test 0.0.0.0 192.0.2.10"
    assert [host for host in others.split() if is_blocked(host)] == []


@pytest.mark.parametrize(
    "line", [b"a.test/page", b"two words", b"a..test", b"<html>", b"\xff\x00", b"*", b"a." * 9000]
)
def test_a_malformed_line_is_named(listed, line):
    path = listed(b"good.test\n\n" + line + b"\n")
    for _ in range(2):  # no half index stays behind
        with pytest.raises(UserError) as caught:
            BlockedDomains(path)
        assert caught.value.where == f"{path}:3"
        assert len(str(caught.value)) < len(path) + 200


def test_a_folder_of_lists_counts_by_its_content(listed, tmp_path):
    listed("a.test", "lists/one")
    packed = gzip.compress(b"b.test")
    listed(packed, "lists/two.gz")
    listed("not a list", "lists/.hidden")
    fetch = Fetch(blocked_domains=str(tmp_path / "lists"))
    before = as_compared(fetch)
    assert BlockedDomains(fetch.blocked_domains).entry_for("x.b.test") == "b.test"
    listed("c.test", "lists/one")
    assert as_compared(fetch) != before
    assert list(map(BlockedDomains(fetch.blocked_domains).entry_for, ["a.test", "c.test"])) == [
        None,
        "c.test",
    ]
    listed(packed[:-6], "lists/two.gz")
    with pytest.raises(UserError, match=r"two\.gz: the block list is damaged"):
        BlockedDomains(fetch.blocked_domains)
    with pytest.raises(UserError, match="no such block list"):
        BlockedDomains(str(tmp_path / "gone"))
    with pytest.raises(ValidationError, match="local file"):
        Fetch(blocked_domains="s3://bucket/list")


def test_a_blocked_host_gets_no_request_even_after_a_redirect(server, limits, listed, outcomes):
    answer(server, "away", 302, Location=server.url("/picture/2", "localhost"))
    urls = [server.url("/picture/1", "localhost"), server.url("/away"), server.url("/picture/3")]
    answer(server, "robots.txt", 404)
    found = outcomes(urls, limits(blocked_domains=listed("localhost"), respect_robots=True))
    assert [one.reason for one in found] == ["blocked_domain", "blocked_domain", None]
    assert server.requests == {"/robots.txt": 1, "/away": 1, "/picture/3": 1}


def test_another_list_fetches_only_what_it_affects(server, limits, listed, fetch, write_list, make_picture):
    answer(server, "away", 302, Location=server.url("/picture/2", "localhost"))
    urls = [server.url("/picture/1", "localhost"), server.url("/away"), server.url("/picture/3")]
    folder = str(write_list(url=urls))

    def pictures(name, **more):
        server.requests.clear()
        source = UrlListSource(uri=folder, fetch=limits(**more))
        output = fetch(source, name)
        (shard,) = read_shards(output)
        reasons = read_catalogue(output)["reason"].to_pylist()
        return reasons, [one.image for one in read_pictures(source, shard, 1 << 20)]

    first = pictures("first")
    blocked = pictures("blocked", blocked_domains=listed("localhost"))
    assert blocked == (["blocked_domain", "blocked_domain", None], [make_picture(3)])
    assert set(server.requests) == {"/away"}
    assert pictures("again", blocked_domains=listed("other.test")) == first
    assert "/picture/3" not in server.requests


@pytest.mark.parametrize(
    ("rules", "is_allowed"),
    [
        (PRIVATE, False),
        (b"\xef\xbb\xbf" + PRIVATE, False),
        (PRIVATE.decode().encode("utf-16"), False),
        (b"# caf\xe9\r" + PRIVATE.replace(b"\n", b"\r"), False),
        (b"User-agent: *\nDisallow: /*.jpg?s=1$", False),
        (b"User-agent: *\nDisallow: /any/%70rivate/\xc3\xa9", False),
        (b"User-agent: *\nAllow: /\n\nuser-agent: NextScale\ndisallow: /any", False),
        (b"User-agent: CCBot\nDisallow: /", False),
        (PRIVATE + b"#" * (4 * MAX_BYTES), False),
        (PRIVATE + b"Allow: /any/private/", True),
        (b"User-agent: other\nDisallow: /", True),
        (b"<html>not found</html>", True),
        (b"User-agent: *\n#".ljust(MAX_BYTES - 11) + b"\nDisallow: /elsewhere\nDisallow: /", True),
    ],
    ids=range(13),
)
def test_robots_txt_decides_before_the_request(module_server, limits, outcomes, rules, is_allowed):
    module_server.requests.clear()
    answer(module_server, "robots.txt", body=rules)
    obeying = limits(respect_robots=True, robots_agents=["CCBot"])
    (found,) = outcomes([module_server.url("/any/private/é.jpg?s=1")], obeying)
    assert (found.reason, len(module_server.requests)) == ((None, 2) if is_allowed else ("robots", 1))


@pytest.mark.integration
def test_each_site_is_asked_once_and_redirects_obey_their_own_site(server, module_server, limits, outcomes):
    answer(server, "robots.txt", 404)
    answer(server, "away", 302, Location=module_server.url("/any/private"))
    answer(module_server, "robots.txt", 301, Location=server.url("/rules"))
    answer(server, "rules", body=gzip.compress(PRIVATE), **{"Content-Encoding": "gzip"})
    urls = [server.url("/away"), *(server.url(f"/any/private/{n}") for n in range(9))]
    found = outcomes(urls, limits(respect_robots=True, per_host=1, connections=1))
    assert [one.reason for one in found] == ["robots", *[None] * 9]
    assert server.requests["/robots.txt"] == server.requests["/rules"] == 1
    assert outcomes(urls[:1], limits())[0].status == "kept"
    assert server.requests["/robots.txt"] == 1


@pytest.mark.parametrize(
    ("status", "outcome", "asked"),
    [(403, "kept", 1), (302, "kept", 6), (503, "errored", 2), (429, "errored", 2)],
)
def test_missing_rules_allow_all_and_unreachable_ones_nothing(
    server, limits, outcomes, status, outcome, asked
):
    answer(server, "robots.txt", status, Location="/robots.txt", **{"Retry-After": "0"})
    found = outcomes([server.url(f"/any/{n}") for n in range(5)], limits(respect_robots=True))
    assert {one.status for one in found} == {outcome}
    assert (server.requests["/robots.txt"], len(server.requests)) == (asked, 6 if outcome == "kept" else 1)


def test_robots_txt_is_under_the_guards_of_images(server, limits, listed, outcomes):
    urls, obeying = [server.url("/any")], limits(respect_robots=True, blocked_domains=listed("localhost"))
    (found,) = outcomes(urls, obeying.model_copy(update={"private_addresses": False}))
    assert (found.reason, server.requests) == ("private_address", {})
    for host, reason in (("127.0.0.2", "private_address"), ("localhost", "blocked_domain")):
        answer(server, "robots.txt", 302, Location=server.url("/rules", host))
        (found,) = outcomes(urls, obeying, lambda address: address == IPv4Address("127.0.0.1"))
        assert (found.reason, set(server.requests)) == (reason, {"/robots.txt"})
