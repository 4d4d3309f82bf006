"""Servers, requests and verdicts for the tests of this folder."""

from __future__ import annotations

import asyncio
import base64
import io
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
from PIL import Image
from tests.forked_workers import descendants
from tests.ports import find_free_port
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_line, wait_for_process

from nextscale.jobs.generate.serve.engine import Engine
from nextscale.jobs.generate.serve.order import Order
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth
from nextscale.jobs.sample_data.scenes.verify import verify

PROMPT, SEED = "a red circle on a white background", {"seed": 3}


class Together:
    """Writes orders once so many have come."""

    def __init__(self, engine: Engine, number: int) -> None:
        self.engine, self.number, self.orders = engine, number, list[Order]()

    def names(self) -> list[str]:
        return ["builtin"]

    async def write(self, order: Order) -> None:
        self.orders.append(order)
        if len(self.orders) == self.number:
            orders, self.orders = self.orders, []
            await asyncio.to_thread(self.engine.write, orders)


@contextmanager
def served(*options: str, log: Any = None) -> Iterator[tuple[str, psutil.Process, list[str]]]:
    """The address of `nextscale serve`, its process, and what it has printed."""
    port = find_free_port()
    command = [str(Path(sys.executable).with_name("nextscale")), "serve", "--model", "builtin", *options]
    # Other tests turn off the metrics, which a shared server publishes.
    ours = ("RAY_ADDRESS", "RAY_enable_metrics_collection", "REPORTER_UPDATE_INTERVAL_MS")
    environment = {name: value for name, value in os.environ.items() if name not in ours}
    with subprocess.Popen(
        [*command, "--port", str(port)], stdout=subprocess.PIPE, stderr=log, text=True, env=environment
    ) as process:
        try:
            lines = [wait_for_line(process.stdout, "the server to start", seconds=JOB_DEADLINE_SECONDS)]
            while "Ctrl-C" not in lines[-1]:
                lines.append(
                    wait_for_line(
                        process.stdout, f"the server to print more than {lines}", seconds=JOB_DEADLINE_SECONDS
                    )
                )
            yield f"http://127.0.0.1:{port}", psutil.Process(process.pid), lines
            children = descendants(process.pid)
        finally:
            process.send_signal(signal.SIGTERM)
            exit_code = wait_for_process(process, "the terminated server")
        assert exit_code == 130
        assert not [child for child in children if child.is_running()]


def opened(encoded: str) -> Image.Image:
    return Image.open(io.BytesIO(base64.b64decode(encoded.rpartition(",")[2])))


def shows(image: Image.Image, color: str, kind: str, background: str | None = None) -> bool:
    return verify(
        image, Truth(tag="", include=(Clause(kind=kind, color=color),), background=background)
    ).passed


def about(data: bytes) -> list[Any]:
    url = f"data:image/png;base64,{base64.b64encode(data).decode()}"
    return [{"role": "user", "content": [{"type": "image_url", "image_url": {"url": url}}]}]
