"""Without `--share`, no process of a command listens beyond loopback, at any moment."""

import ipaddress
import os
import signal
import socket
import subprocess
import sys
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import psutil
import pytest
from tests.forked_workers import VARIABLE
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, child_process, wait_for_line, wait_until

from nextscale.pipelines.cli.up import next_free

COMMAND = str(Path(sys.executable).with_name("nextscale"))

RECIPE = """
format: 2
name: two-workers
sources:
  t2i: {kind: scenes, count: 24, size: 32, shard_records: 12}
curation:
  t2i:
    filters: {min_side: 32, min_entropy: 0.1, min_sharpness: 1, max_border: 0.99, max_frame: 1}
levels:
  small: {schedule: [1, 2, 4], cell: 8}
tokenizer: {pretrained: builtin}
model: {preset: tiny}
metrics: null
stages:
  only: {level: small, steps: 2, learning_rate: 1e-3, workers: 2, packing: {max_tokens: 128}}
"""


def listeners(root):
    """The title and the address of each socket on which a process or its descendants wait for callers."""
    found = set()
    with suppress(psutil.NoSuchProcess):
        for process in (root, *root.children(recursive=True)):
            with suppress(psutil.NoSuchProcess, psutil.AccessDenied):  # it has just ended
                title = " ".join(process.cmdline())[:100]
                for one in process.net_connections():
                    if one.status == psutil.CONN_LISTEN or (one.type == socket.SOCK_DGRAM and not one.raddr):
                        found.add((title, *one.laddr))
    return found


def exposed(found):
    return [one for one in found if not ipaddress.ip_address(one[1].removeprefix("::ffff:")).is_loopback]


@contextmanager
def watched(*command, **options):
    """A running command, and all listeners that it has had."""
    seen, done = set(), threading.Event()
    with child_process(
        command, stop_signal=signal.SIGINT, stdout=subprocess.PIPE, text=True, **options
    ) as process:
        root = psutil.Process(process.pid)

        def watch():
            while not done.wait(1):
                seen.update(listeners(root))

        thread = threading.Thread(target=watch, daemon=True)
        thread.start()
        try:
            yield process, seen
        finally:
            done.set()
            wait_until(lambda: not thread.is_alive(), "the thread that lists the sockets to end")
            seen.update(listeners(root))


@pytest.fixture
def command(tmp_path):
    """Starts a command with Ray's defaults and no forks: other tests turn off its metrics and their port."""
    (tmp_path / "recipe.yaml").write_text(RECIPE)
    ours = ("RAY_", "REPORTER_", "DAGSTER_HOME", VARIABLE)
    environment = {name: value for name, value in os.environ.items() if not name.startswith(ours)}
    environment["NEXTSCALE_HOME"] = str(tmp_path / "home")
    return lambda *arguments: watched(COMMAND, *arguments, cwd=tmp_path, env=environment)


@pytest.mark.parametrize(("host", "number"), [("0.0.0.0", 1), ("127.0.0.1", 0)])
def test_an_exposed_socket_of_a_grandchild_is_found(host, number):
    code = f"import socket; held = socket.create_server(({host!r}, 0)); print(flush=True); input()"
    with watched("sh", "-c", '"$0" -Sc "$1"; exit', sys.executable, code, stdin=subprocess.PIPE) as started:
        process, seen = started
        wait_for_line(process.stdout, "the grandchild to listen")
        seen.update(listeners(psutil.Process(process.pid)))
        process.communicate("\n", timeout=DEADLINE_SECONDS)
    assert (len(seen), len(exposed(seen))) == (1, number)


@pytest.mark.integration
@pytest.mark.parametrize("arguments", [["serve", "--model", "builtin"], ["up", "--recipe", "recipe.yaml"]])
def test_servers_listen_on_loopback_only(command, arguments):
    port = next_free(21000)
    with command(*arguments, "--port", str(port)) as (process, seen):
        wait_for_line(process.stdout, "the address of the server", containing="Ctrl-C")
        body = {"prompt": "a red circle", "response_format": "url"}
        httpx.post(
            f"http://127.0.0.1:{port}/v1/images/generations", json=body, timeout=DEADLINE_SECONDS
        ).raise_for_status()
        # `up` holds this request until Dagster has started.
        httpx.get(f"http://127.0.0.1:{port}/dagster/server_info", timeout=DEADLINE_SECONDS)
    assert exposed(seen) == []
    assert port in {one[2] for one in seen}


@pytest.mark.chaos
def test_a_run_with_several_workers_listens_on_loopback_only(command):
    with command("run", "--recipe", "recipe.yaml", "--select", "training/only") as (process, seen):
        process.communicate(timeout=JOB_DEADLINE_SECONDS)
    assert process.returncode == 0
    assert exposed(seen) == []
    assert any("TrainWorker" in title for title, *_ in seen)
