"""Let a generation go on after its page has been left, and hand its result to the page when it returns.

The Generate page sends a random key with each request, in the header `Idempotency-Key`. The response to such
a request is recorded in memory, whether or not anybody reads it. A later request with the same key gets the
recording. The page deletes a recording once the image is in its history, or to cancel the generation.

A recording that is gone, for example after a restart, loses nothing: the request has a seed, so the page's
second request generates the same image again.
"""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field

from starlette.datastructures import Headers
from starlette.responses import Response
from starlette.types import ASGIApp, Message, Receive, Scope, Send

MAX_RECORDINGS = 8
"""The maximum number of responses in memory. Further requests end when their client disconnects."""

KEEP_SECONDS = 3600
"""The time for which a finished response waits for its page."""


@dataclass
class _Recording:
    """The ASGI messages of one response so far."""

    messages: list[Message] = field(default_factory=list)
    changed: asyncio.Event = field(default_factory=asyncio.Event)
    canceled: asyncio.Event = field(default_factory=asyncio.Event)
    is_finished: bool = False
    error: Exception | None = None
    """The application's exception, which each reader raises, so that the server reports it as usual."""
    task: asyncio.Task[None] | None = None
    """The task that runs the request. The event loop keeps only a weak reference to it."""

    def notify_readers(self) -> None:
        changed, self.changed = self.changed, asyncio.Event()
        changed.set()


class ResumableResponses:
    """An ASGI middleware that records the responses to requests with an `Idempotency-Key`, and replays them.

    `DELETE` with such a key cancels the request, and discards its recording.
    """

    def __init__(self, app: ASGIApp) -> None:
        self._app = app
        self._recordings: dict[str, _Recording] = {}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Handle one ASGI request."""
        key = Headers(scope=scope).get("idempotency-key") if scope["type"] == "http" else None
        if key and scope["method"] == "DELETE":
            self._discard(key, self._recordings.get(key))
            await Response(status_code=204)(scope, receive, send)
        elif key and (recording := self._recordings.get(key)):
            await _drain_body(receive)
            await _replay(recording, send)
        elif key and self._make_room():
            recording = self._recordings[key] = _Recording()
            recording.task = asyncio.create_task(self._record(key, recording, scope, receive))
            await _replay(recording, send)
        else:
            await self._app(scope, receive, send)

    def _make_room(self) -> bool:
        """Return whether another response fits, if necessary in place of the oldest finished one."""
        if len(self._recordings) >= MAX_RECORDINGS:
            finished = [pair for pair in self._recordings.items() if pair[1].is_finished]
            if finished:
                self._discard(*finished[0])
        return len(self._recordings) < MAX_RECORDINGS

    def _discard(self, key: str, recording: _Recording | None) -> None:
        if recording and self._recordings.get(key) is recording:
            self._recordings.pop(key).canceled.set()

    async def _record(self, key: str, recording: _Recording, scope: Scope, receive: Receive) -> None:
        """Run the application, which sees a disconnect only during the upload or after a cancellation."""

        is_uploaded = False

        async def receive_until_canceled() -> Message:
            nonlocal is_uploaded
            if is_uploaded:
                await recording.canceled.wait()
                return {"type": "http.disconnect"}
            message = await receive()
            if message["type"] == "http.disconnect":
                self._discard(key, recording)
            is_uploaded = not message.get("more_body")
            return message

        async def record(message: Message) -> None:
            if recording.canceled.is_set():  # Since ASGI 2.4, a stream learns of a disconnect in this way.
                raise OSError("the request was canceled")
            recording.messages.append(message)
            recording.notify_readers()

        try:
            await self._app(scope, receive_until_canceled, record)
        except Exception as error:
            recording.error = None if recording.canceled.is_set() else error
        finally:
            recording.is_finished = True
            recording.notify_readers()
            asyncio.get_running_loop().call_later(KEEP_SECONDS, self._expire, key)

    def _expire(self, key: str) -> None:
        if (recording := self._recordings.get(key)) and recording.is_finished:
            self._discard(key, recording)


async def _drain_body(receive: Receive) -> None:
    while (await receive()).get("more_body"):
        pass


async def _replay(recording: _Recording, send: Send) -> None:
    """Send a recording's messages, and those that follow, until the response ends."""
    position = 0
    while position < len(recording.messages) or not recording.is_finished:
        if position == len(recording.messages):
            await recording.changed.wait()
            continue
        # Outer layers add their headers to a message, so each reader needs a copy.
        await send(dict(recording.messages[position]))
        position += 1
    if recording.error:
        raise recording.error
    # A cancelled response is incomplete, and another tab would take that for a lost server.
    if not recording.messages:
        await send({"type": "http.response.start", "status": 200, "headers": []})
    if not recording.messages[1:] or recording.messages[-1].get("more_body"):
        await send({"type": "http.response.body"})
