"""Measure the throughput, memory and handling of disconnects of `nextscale serve` with the builtin model.

Throughput is compared between one request at a time and 16 concurrent requests.

python -m bench.generation.serve [--requests 1000]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import socket
import statistics
import struct
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from bench.harness import write_result
from nextscale.pipelines.cli.up import LOOPBACK, next_free

ROUTE = "/v1/images/generations"
PROMPTS = ("a red circle", "two blue stars on a black background", "a green square left of a pink cross")
AT_ONCE, TIMED, ROUNDS, DISCONNECTS = 16, 48, 3, 100


def main() -> None:
    """Start the server, measure it, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--requests", type=int, default=1000, help="over which memory is watched")
    requests, port = parser.parse_args().requests, next_free(8100)
    command = [
        str(Path(sys.executable).with_name("nextscale")),
        "serve",
        "--model",
        "builtin",
        "--port",
        str(port),
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        try:
            if not any("Ctrl-C" in line for line in server.stdout or ()):
                raise SystemExit("the server did not start")
            figures = asyncio.run(measure(port, psutil.Process(server.pid), requests))
        finally:
            server.terminate()
    write_result("serve", figures, ["torch", "ray"])


async def measure(port: int, server: psutil.Process, requests: int) -> dict[str, Any]:
    """Measure the running server's throughput, memory growth and handling of disconnects.

    The speeds are medians over rounds that alternate between sequential and concurrent requests.
    """
    async with aiohttp.ClientSession(f"http://{LOOPBACK}:{port}", raise_for_status=True) as session:
        await load(session, AT_ONCE, AT_ONCE)
        rounds = [[await load(session, TIMED, at_once) for at_once in (1, AT_ONCE)] for _ in range(ROUNDS)]
        one, many = (
            {name: round(statistics.median(run[name] for run in runs), 3) for name in runs[0]}
            for runs in zip(*rounds, strict=True)
        )
        memory = [memory_mib(server)]
        for _ in range(5):
            await load(session, requests // 5, AT_ONCE)
            memory.append(memory_mib(server))
            print("MiB", memory, flush=True)
        return {
            "one_at_a_time": one,
            f"{AT_ONCE}_at_once": many,
            "ratio": round(many["requests_per_second"] / one["requests_per_second"], 2),
            "memory": {"requests": requests, "mib_after_each_fifth": memory},
            "disconnects": await disconnect(session, port),
        }


async def load(session: aiohttp.ClientSession, requests: int, at_once: int) -> dict[str, float]:
    """Send streaming image requests from `at_once` concurrent clients.

    Returns:
        The requests per second, and the median seconds until a request's first partial image arrives.
    """
    seeds, waits = iter(range(requests)), []

    async def client() -> None:
        for seed in seeds:
            body = {"prompt": PROMPTS[seed % len(PROMPTS)], "seed": seed, "stream": True, "partial_images": 1}
            asked = time.perf_counter()
            async with session.post(ROUTE, json=body) as answer:
                await answer.content.readuntil(b"\n\n")
                waits.append(time.perf_counter() - asked)
                assert b".completed" in await answer.read()

    start = time.perf_counter()
    await asyncio.gather(*(client() for _ in range(at_once)))
    return {
        "requests_per_second": requests / (time.perf_counter() - start),
        "seconds_to_first_scale": statistics.median(waits),
    }


async def disconnect(session: aiohttp.ClientSession, port: int) -> dict[str, int]:
    """Reset many connections mid-request, and count the work that the server still does for them.

    Half of the requests are streamed. They are reset at different moments, while queued or being generated.
    """

    async def health() -> dict[str, int]:
        async with session.get("/health") as answer:
            return dict(await answer.json())

    async def leave(number: int) -> None:
        await asyncio.sleep(number / 50)
        body = json.dumps({"prompt": PROMPTS[0], "n": AT_ONCE, "stream": bool(number % 2)})
        head = f"POST {ROUTE} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
        with socket.create_connection((LOOPBACK, port)) as connection:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            connection.sendall(f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode())
            await asyncio.sleep(number % 7 / 20)

    start = await health()
    await load(session, 1, 1)
    before = await health()
    await asyncio.gather(*map(leave, range(DISCONNECTS)))
    await asyncio.sleep(2)
    after = await health()
    return {
        "connections": DISCONNECTS,
        "scales_asked_for": DISCONNECTS * AT_ONCE * (before["steps"] - start["steps"]),
        "scales_written": after["steps"] - before["steps"],
        "requests_left_after_2_s": after["requests"],
    }


def memory_mib(server: psutil.Process) -> int:
    """Return the resident memory in MiB of the server and its Ray processes, without memory-mapped files."""
    total = 0
    for process in (server, *server.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            memory = process.memory_info()
            total += memory.rss - memory.shared
    return total >> 20


if __name__ == "__main__":
    main()
