"""A generation goes on after its client has left, and a request with its key gets the same response."""

import asyncio

import pytest
from starlette.requests import Request
from starlette.responses import StreamingResponse
from tests.waiting import DEADLINE_SECONDS

from nextscale.pipelines.pages.generate.resumable import MAX_RECORDINGS, ResumableResponses


class Server:
    """An application that streams its request's body, waits for `gate`, and then streams `!`."""

    def __init__(self):
        self.started, self.finished, self.gate = 0, 0, asyncio.Event()
        self.app = ResumableResponses(self.respond)

    async def respond(self, scope, receive, send):
        body = await Request(scope, receive).body()
        self.started += 1
        if body == b"bug":
            raise ZeroDivisionError

        async def stream():
            yield body
            await asyncio.wait_for(self.gate.wait(), DEADLINE_SECONDS)
            self.finished += 1
            yield b"!"

        await StreamingResponse(stream())(scope, receive, send)

    async def request(self, key, body=b"", method="POST", leaves=False):
        """Return the response's body. A client that `leaves` disconnects after the first chunk."""
        chunks, unsent, left = [], [{"type": "http.request", "body": body}], asyncio.Event()

        async def receive():
            if unsent:
                return unsent.pop()
            await asyncio.wait_for(left.wait(), DEADLINE_SECONDS)
            return {"type": "http.disconnect"}

        async def send(message):
            chunks.append(message.get("body", b""))
            if leaves and chunks[-1]:
                left.set()

        scope = {
            "type": "http",
            "method": method,
            "headers": [(b"idempotency-key", key.encode())] * bool(key),
        }
        call = asyncio.create_task(self.app(scope, receive, send))
        await (asyncio.wait_for(left.wait(), DEADLINE_SECONDS) if leaves else call)
        await settle()
        return b"".join(chunks)


async def settle():
    for _ in range(20):
        await asyncio.sleep(0)


def run(scenario):
    async def main():
        await asyncio.wait_for(scenario(Server()), 60)

    asyncio.run(main())


@pytest.mark.parametrize(("key", "expected"), [("a", (b"first!", 1)), ("", (b"second!", 2))])
def test_only_a_request_with_a_key_outlives_its_client(key, expected):
    async def scenario(server):
        assert await server.request(key, b"first", leaves=True) == b"first"
        server.gate.set()
        await settle()
        assert server.finished == bool(key)
        assert (await server.request(key, b"second"), server.started) == expected

    run(scenario)


def test_deleting_a_key_cancels_its_request():
    async def scenario(server):
        await server.request("a", b"first", leaves=True)
        await server.request("a", method="DELETE")
        await settle()
        server.gate.set()
        await settle()
        assert server.finished == 0
        assert await server.request("a", b"second") == b"second!"

    run(scenario)


def test_only_the_newest_responses_stay_in_memory():
    async def scenario(server):
        server.gate.set()
        for number in range(MAX_RECORDINGS + 1):
            await server.request(str(number), b"old")
        assert [await server.request(key, b"new") for key in "10"] == [b"old!", b"new!"]

    run(scenario)


def test_a_failure_reaches_the_server():
    async def scenario(server):
        with pytest.raises(ZeroDivisionError):
            await server.request("a", b"bug")

    run(scenario)
