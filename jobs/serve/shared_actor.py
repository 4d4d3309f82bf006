"""The actor that all replicas share: it keeps their images, and takes their messages to the terminal.

The request for an image may reach another replica than the one that generated it. Loads no torch.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cached_property
from typing import Any, cast

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from nextscale.jobs.serve.image_store import MemoryStore

_NAME = {"name": "shared", "namespace": "nextscale-serve"}

_MAX_LINES = 1000


class _Actor(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        self._lines: asyncio.Queue[str] = asyncio.Queue(_MAX_LINES)

    async def log(self, line: str) -> None:
        with suppress(asyncio.QueueFull):  # nobody reads them
            self._lines.put_nowait(line)

    async def next_line(self) -> str:
        return await self._lines.get()


class Shared:
    """A `Store` in that actor, and its log."""

    def start(self) -> None:
        """Start the actor, which lives as long as this object and its process."""
        # Without cores, which the replicas take; beside the caller, for other nodes may be lost.
        here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=True)
        kind = ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1, scheduling_strategy=here)(_Actor)
        self._actor = kind.options(**_NAME, get_if_exists=True).remote()

    @cached_property
    def _actor(self) -> Any:
        return ray.get_actor(**_NAME)

    async def put(self, data: bytes, suffix: str) -> str:
        """Keep a file; return its new name."""
        return cast(str, await self._actor.put.remote(data, suffix))

    async def get(self, name: str) -> bytes | None:
        """A file, if it is still there."""
        return cast("bytes | None", await self._actor.get.remote(name))

    def log(self, line: str) -> None:
        """Send a line without waiting."""
        self._actor.log.remote(line)

    def next_line(self) -> str:
        """Wait for a line."""
        return cast(str, ray.get(self._actor.next_line.remote()))
