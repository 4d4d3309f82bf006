"""Reload Dagster's code location in the background, because that takes seconds and only Dagster needs it."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor


class Reloads:
    """The requested reloads, which run one at a time. Whatever uses Dagster must wait for them first."""

    def __init__(self, reload: Callable[[], object]) -> None:
        self._reload, self._thread = reload, ThreadPoolExecutor(1, "reload")

    def request(self) -> None:
        """Start a reload after the earlier ones, and return at once."""
        self._thread.submit(self._run)

    def run_afterwards[T](self, action: Callable[[], T]) -> Future[T]:
        """Run an action once the reloads that were requested so far have ended."""
        return self._thread.submit(action)

    async def wait(self) -> None:
        """Wait until the reloads that were requested so far have ended."""
        await asyncio.wrap_future(self.run_afterwards(lambda: None))

    def close(self) -> None:
        """Drop the reloads that have not begun."""
        self._thread.shutdown(wait=False, cancel_futures=True)

    def _run(self) -> None:
        try:
            self._reload()
        except Exception:
            logging.getLogger(__name__).exception("Dagster could not load the changed recipe")
