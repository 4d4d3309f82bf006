"""Share stored images and log messages between the server's replicas, through one Ray actor.

The request for an image's URL may reach a different replica from the one that generated it. The log messages
are passed on to the terminal. This module does not import torch.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import cached_property
from typing import Any, cast

import ray
from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

from nextscale.jobs.generate.serve.image_store import MemoryStore

_NAME = {"name": "shared", "namespace": "nextscale-serve"}

_MAX_LINES = 1000


class _Actor(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        self._lines: asyncio.Queue[str] = asyncio.Queue(_MAX_LINES)

    async def log(self, line: str) -> None:
        with suppress(asyncio.QueueFull):  # the queue is full if nobody reads the log
            self._lines.put_nowait(line)

    async def next_line(self) -> str:
        return await self._lines.get()


class SharedStore:
    """A client of the Ray actor that holds the images and log lines of all replicas. It is a `Store`."""

    def start(self) -> None:
        """Start the shared actor, which lives as long as this object and its process."""
        # The actor reserves no cores, because the replicas take them all. It runs on the caller's node,
        # because other nodes may be lost.
        here = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=True)
        kind = ray.remote(num_cpus=0, max_restarts=-1, max_task_retries=-1, scheduling_strategy=here)(_Actor)
        self._actor = kind.options(**_NAME, get_if_exists=True).remote()

    @cached_property
    def _actor(self) -> Any:
        return ray.get_actor(**_NAME)

    async def put(self, data: bytes, suffix: str) -> str:
        """Store a file in the shared actor under a new name that ends with `suffix`, and return the name."""
        return cast(str, await self._actor.put.remote(data, suffix))

    async def get(self, name: str) -> bytes | None:
        """Return the content of a file in the shared actor, or None if it is unknown or was evicted."""
        return cast("bytes | None", await self._actor.get.remote(name))

    def log(self, line: str) -> None:
        """Send a log line to the shared actor, without waiting for it to arrive."""
        self._actor.log.remote(line)

    def next_line(self) -> str:
        """Block until a replica has logged a line, and return that line."""
        return cast(str, ray.get(self._actor.next_line.remote()))
