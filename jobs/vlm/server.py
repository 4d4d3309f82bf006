"""Answers from a server that speaks OpenAI's protocol: vLLM, SGLang, or a hosted one.

Many questions are asked at once in an event loop in another thread, while the caller takes the replies in
order. Few questions are taken in advance, so a stage may ask about any number of pictures.
"""

from __future__ import annotations

import asyncio
import logging
import os
import re
import sys
import threading
from collections import Counter, deque
from collections.abc import Awaitable, Callable, Iterable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager

from nextscale.infra.errors import UserError
from nextscale.jobs.vlm.answer_monitor import Watch
from nextscale.jobs.vlm.cache import recall, store_answer
from nextscale.jobs.vlm.client import Client
from nextscale.jobs.vlm.prompts import check_prompts
from nextscale.jobs.vlm.question import A, Question, Reply
from nextscale.jobs.vlm.request import prepare
from nextscale.jobs.vlm.settings import Asked, OpenAiEndpoint


@contextmanager
def loop_beside(close: Callable[[], Awaitable[None]]) -> Iterator[asyncio.AbstractEventLoop]:
    """An event loop in its own thread, which ends with `close`; anything unfinished by then is cancelled.

    The thread does not keep the process alive: a caller that fails may never finish its iterator, nor this
    context.
    """
    running: Future[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = Future()

    async def run() -> None:
        end = asyncio.Event()
        running.set_result((asyncio.get_running_loop(), end))
        await end.wait()
        await close()

    thread = threading.Thread(target=lambda: asyncio.run(run()), name="vlm requests", daemon=True)
    thread.start()
    loop, end = running.result()
    try:
        yield loop
    finally:
        loop.call_soon_threadsafe(end.set)
        if not sys.is_finalizing():  # by then, daemon threads have stopped
            thread.join()


_LOG = logging.getLogger(__name__)

_AHEAD = 2
"""Questions taken in advance per concurrent request, so that the server is never idle."""


class ServerVlm:
    """Asks a server, and stores its answers in the folder `cache` if there is one.

    `named_by` is the recipe's section if that is not `settings`, because the server was started for it.
    """

    def __init__(self, settings: OpenAiEndpoint, cache: str | None, *, named_by: Asked | None = None) -> None:
        check_prompts(settings.prompts)
        self._settings = settings
        self._section = named_by or settings
        self._cache = cache
        self._watch = Watch(settings)
        self._rejected: set[str] = set()
        read_key(settings.api_key)  # fail now, not after reading the first pictures

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Answer questions in order, with at most a few times `concurrency` of them in memory.

        Raises:
            UserError: the server refuses the key or the model, has stopped answering, or answers nonsense.
        """
        # The key is not part of this object, which may be sent to workers.
        client = Client(self._settings, read_key(self._settings.api_key), self._rejected)
        waiting: deque[tuple[Question[A], Future[Reply[A]]]] = deque()
        history: Counter[str] = Counter()

        def take() -> Iterator[Reply[A]]:
            question, future = waiting.popleft()
            reply = future.result()
            history.update(questions=1, cached=reply.cached, attempts=reply.attempts)
            yield reply
            self._watch.see(question, reply)

        with loop_beside(client.close) as loop:
            try:
                for question in questions:
                    reply = self._reply(client, question)
                    waiting.append((question, asyncio.run_coroutine_threadsafe(reply, loop)))
                    if len(waiting) == _AHEAD * self._settings.concurrency:
                        yield from take()
                while waiting:
                    yield from take()
            finally:
                for _, future in waiting:
                    future.cancel()
        # These depend on the run, so they are in no receipt: another run finds more in the cache.
        totals = (history["questions"], history["cached"], history["attempts"])
        _LOG.info("%d questions: %d from the cache, %d requests", *totals)

    async def _reply(self, client: Client, question: Question[A]) -> Reply[A]:
        request = await asyncio.to_thread(prepare, question, self._section)
        stored = await asyncio.to_thread(recall, self._cache, request)
        if stored is not None:
            client.count_answered()
            return stored
        reply = await client.ask(request)
        await asyncio.to_thread(store_answer, self._cache, request.name, reply)
        return reply


def read_key(variable: str | None, where: str = "vlm.api_key") -> str:
    """The key, from the environment variable that the recipe names."""
    if variable is None:
        return "no-key-needed"  # the library requires one; a server without keys ignores it
    key = os.environ.get(variable, "").strip()
    if not key:
        fix = f"export {variable}=..., or set `api_key: null` for a server that needs no key"
        raise UserError(f"the environment variable {variable} is not set", where, fix)
    if not re.fullmatch("[!-~]+", key):
        fix = "Set it to the key and nothing else"
        raise UserError(f"the environment variable {variable} does not hold a valid key", where, fix)
    return key
