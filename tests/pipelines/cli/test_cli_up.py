"""`nextscale up` serves the graph on loopback and takes its children along when it ends."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from functools import partial
from pathlib import Path
from random import Random

import psutil
import pytest
from tests.forked_workers import VARIABLE
from tests.ports import find_free_port
from tests.waiting import DEADLINE_SECONDS, child_process, is_running, wait_for_line, wait_until

COMMAND = str(Path(sys.executable).with_name("nextscale"))


def running_below(home: Path) -> list[str]:
    """Return the ids of the processes whose environment names the home."""
    found = []
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error, OSError):
            if process.environ().get("NEXTSCALE_HOME") == str(home):
                found.append(str(process.pid))
    return found


def holds_lock(home: Path, port: int) -> bool:
    lock = home / "dagster" / "up.lock"
    return lock.exists() and f":{port}" in lock.read_text()


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def read_server_info(port: int) -> bytes:
    """Request a page of Dagster. The server holds the request until Dagster has started."""
    url = f"http://127.0.0.1:{port}/dagster/server_info"
    with urllib.request.urlopen(url, timeout=DEADLINE_SECONDS) as answer:
        return answer.read()


STARTUP = {
    "`up` to lock the home": holds_lock,
    "the supervisor to start": lambda home, port: len(running_below(home)) >= 1,
    "the server's process to start": lambda home, port: len(running_below(home)) >= 2,
    "the server to listen": lambda home, port: is_listening(port),
    "the server to start a process for Dagster": lambda home, port: len(running_below(home)) >= 3,
    "Dagster to answer": lambda home, port: read_server_info(port),
}
"""The phases in which `nextscale up` starts, in order, each with the condition that shows it."""


def up(home: Path, port: int) -> contextlib.AbstractContextManager[subprocess.Popen[str]]:
    command = [COMMAND, "up", "--home", str(home), "--port", str(port)]
    ours = ("NEXTSCALE_", "DAGSTER_", VARIABLE)  # a fork would not be a descendant
    environment = {k: v for k, v in os.environ.items() if not k.startswith(ours)}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    return child_process(
        command, stop_signal=signal.SIGTERM, cwd=home.parent, env=environment, text=True, **pipes
    )


@pytest.mark.integration
def test_up_serves_and_ends(tmp_path: Path) -> None:
    port, home = find_free_port(), tmp_path / "home"
    with up(home, port) as process:
        assert wait_for_line(process.stdout, "the first line of `up`").startswith("starting (log: ")
        line = wait_for_line(process.stdout, "the address of `up`")
        assert line == f"nextscale is at http://127.0.0.1:{port} (Ctrl-C to stop)\n"
        assert b"dagster" in read_server_info(port)
        with up(home, find_free_port()) as second:
            _, told = second.communicate(timeout=DEADLINE_SECONDS)
            assert second.returncode == 1
            assert told.startswith(f"error: {home}: another `nextscale up` is serving this home ")
            assert f"at http://127.0.0.1:{port}. " in told
        assert running_below(home)
        process.send_signal(signal.SIGINT)
        _, told = process.communicate(timeout=DEADLINE_SECONDS)
        assert process.returncode == 130
        assert told.startswith("interrupted")
    assert running_below(home) == []
    socket.create_server(("127.0.0.1", port)).close()


@pytest.mark.chaos
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", range(10))
def test_nothing_is_left_whenever_and_however_up_is_ended(seed: int, tmp_path: Path) -> None:
    """By one signal or several, to `up` or to its supervisor, in each phase of its start and its cleanup."""
    random = Random(seed)
    port, home = find_free_port(), tmp_path / "home"
    polite = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]
    with up(home, port) as process:
        for what, condition in list(STARTUP.items())[: seed % len(STARTUP) + 1]:
            wait_until(partial(condition, home, port), what, process=process)
        for number in (random.choice([*polite, signal.SIGKILL]), *random.sample(polite, random.randrange(3))):
            pids = [process.pid, *running_below(home)]
            with contextlib.suppress(psutil.NoSuchProcess):
                family = psutil.Process(process.pid)
                random.choice([family, *family.children()]).send_signal(number)
            if random.random() < 0.5:  # The next signal arrives during the cleanup, and otherwise at once.
                wait_until(lambda pids=pids: not all(map(is_running, pids)), "a first process to exit")
        process.communicate(timeout=DEADLINE_SECONDS)
        wait_until(
            lambda: not running_below(home),
            "all processes of the home to exit",
            interval=0.1,
            details=lambda: f"Still running: {running_below(home)}",
        )
    with up(home, port) as again:
        line = wait_for_line(again.stdout, "a second `up` to start")
        assert line.startswith("starting (log: "), "home and port are free"


@pytest.mark.chaos
def test_a_server_that_cannot_start_says_why(tmp_path: Path) -> None:
    home = tmp_path / "home"
    (home / "dagster").mkdir(parents=True)
    (home / "dagster" / "dagster.yaml").write_text("telemetry: [not, a, mapping]\n")
    command = [COMMAND, "up", "--home", str(home), "--port", str(find_free_port())]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=DEADLINE_SECONDS)
    assert done.returncode == 1
    assert done.stderr.startswith(f"error: {home / 'dagster' / 'up.log'}: the web server did not start. ")
    assert done.stderr.count("\n") == 1
