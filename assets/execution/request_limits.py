"""This module makes jobs take turns if they send requests to the same service.

A recipe limits the requests of each worker, so drops that ran side by side would multiply the load.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pydantic import BaseModel

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint


def find_services(asset: str, settings: BaseModel) -> set[str]:
    """Return the names of the services to which an asset's job sends requests."""
    return {"the websites"} if asset.endswith("/fetched") else set(_iter_servers(settings))


@contextmanager
def lock_services(spec: JobSpec[Any], folder: Path, log: Callable[[str], None]) -> Iterator[None]:
    """Hold a lock in `folder` for each service that a drop's job uses, waiting for other jobs if needed."""
    with ExitStack() as stack:
        # A fixed order prevents deadlocks. A training or an evaluation must not hold up curation for days.
        for service in sorted(find_services(spec.asset, spec.settings)) if spec.partition else ():
            on_wait = partial(log, f"another job is sending requests to {service}; waiting for it to finish")
            stack.enter_context(in_turn(folder / f"requests-{digest(service)[:16]}", on_wait))
        yield


def _iter_servers(settings: BaseModel) -> Iterator[str]:
    if isinstance(settings, OpenAiEndpoint):
        yield urlsplit(settings.base_url).netloc.rpartition("@")[2]
    for _, section in settings:
        if isinstance(section, BaseModel):
            yield from _iter_servers(section)
