"""Answer questions through an OpenAI-compatible server: vLLM, SGLang, or a hosted API.

Requests run concurrently in an event loop in another thread, while the caller receives the replies in order.
Only a few questions are read ahead, so a stage can ask about any number of images.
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
from nextscale.jobs.common.vlm.answer_monitor import AnswerMonitor
from nextscale.jobs.common.vlm.cache import recall, store_answer
from nextscale.jobs.common.vlm.client import OPENAI_HOST, Client
from nextscale.jobs.common.vlm.prompts import check_prompts
from nextscale.jobs.common.vlm.question import A, Question, Reply
from nextscale.jobs.common.vlm.request import prepare
from nextscale.jobs.common.vlm.settings import Asked, OpenAiEndpoint


@contextmanager
def loop_beside(close: Callable[[], Awaitable[None]]) -> Iterator[asyncio.AbstractEventLoop]:
    """Run an event loop in a background thread for the duration of the context.

    On exit, the loop awaits `close` and cancels any unfinished task. The thread is a daemon, because a caller
    that fails may never finish its iterator, and so never leave this context.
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
        if not sys.is_finalizing():  # Daemon threads have already stopped when the interpreter is finalising.
            thread.join()


_LOG = logging.getLogger(__name__)

_READ_AHEAD = 2
"""The number of questions read ahead per concurrent request, so that the server is never idle."""


class ServerVlm:
    """A VLM backend that calls an OpenAI-compatible server, and caches answers in the folder `cache`.

    If nextscale started the server itself, `named_by` is the recipe's original section `vlm`. The prompts and
    cache keys then come from that section instead of from `settings`.
    """

    def __init__(self, settings: OpenAiEndpoint, cache: str | None, *, named_by: Asked | None = None) -> None:
        check_prompts(settings.prompts)
        self._settings = settings
        self._section = named_by or settings
        self._cache = cache
        self._watch = AnswerMonitor(settings)
        self._rejected: set[str] = set()
        read_key(settings)  # A missing key is reported now, before any image is read.

    def ask(self, questions: Iterable[Question[A]]) -> Iterator[Reply[A]]:
        """Yield a reply to each question, in order, with at most twice `concurrency` questions in memory.

        Raises:
            UserError: the server rejects the key or the model, has stopped answering, or gives useless
                answers.
        """
        # The API key is not stored on this object, which may be sent to workers.
        client = Client(self._settings, read_key(self._settings), self._rejected)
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
                    if len(waiting) == _READ_AHEAD * self._settings.concurrency:
                        yield from take()
                while waiting:
                    yield from take()
            finally:
                for _, future in waiting:
                    future.cancel()
        # These counts are only logged, and not stored in a receipt, because a later run has more cache hits.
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


def read_key(settings: OpenAiEndpoint, where: str = "vlm.api_key") -> str:
    """Return an endpoint's API key from its environment variable, or a dummy key if it has no variable.

    OpenAI's key is sent to another server only if the recipe names its variable.
    """
    is_openai = settings.base_url.startswith(f"https://{OPENAI_HOST}/")
    variable = settings.api_key or ("OPENAI_API_KEY" if is_openai else None)
    if variable is None:
        return "no-key-needed"  # The library requires a key, and a server without authentication ignores it.
    key = os.environ.get(variable, "").strip()
    if not key:
        fix = f"export {variable}=..., or set `api_key: null` for a server that needs no key"
        raise UserError(f"the environment variable {variable} is not set", where, fix)
    if not re.fullmatch("[!-~]+", key):
        fix = "Set it to the key and nothing else"
        raise UserError(f"the environment variable {variable} does not hold a valid key", where, fix)
    return key
