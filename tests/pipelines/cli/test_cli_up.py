"""`nextscale up` serves the graph on loopback and takes its children along when it ends."""

from __future__ import annotations

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from pathlib import Path
from random import Random

import psutil
import pytest
from tests.forked_workers import VARIABLE

COMMAND = str(Path(sys.executable).with_name("nextscale"))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


def running_below(home: Path) -> list[str]:
    """Processes whose environment names the home."""
    found = []
    for entry in Path("/proc").glob("[0-9]*/environ"):
        try:
            if f"NEXTSCALE_HOME={home}\0".encode() in entry.read_bytes():
                found.append(entry.parent.name)
        except OSError:
            continue
    return found


@contextlib.contextmanager
def up(home: Path, port: int) -> Iterator[subprocess.Popen[str]]:
    command = [COMMAND, "up", "--home", str(home), "--port", str(port)]
    ours = ("NEXTSCALE_", "DAGSTER_", VARIABLE)  # a fork would not be a descendant
    environment = {k: v for k, v in os.environ.items() if not k.startswith(ours)}
    pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command, cwd=home.parent, env=environment, text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.terminate()  # a failed assertion must not leave it, and the test, waiting


@pytest.mark.chaos
def test_up_serves_and_ends(tmp_path: Path) -> None:
    port, home = free_port(), tmp_path / "home"
    with up(home, port) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline().startswith("starting (log: ")
        address = f"http://127.0.0.1:{port}"
        assert process.stdout.readline() == f"nextscale is at {address} (Ctrl-C to stop)\n"
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/dagster/server_info") as answer:
            assert b"dagster" in answer.read()
        with up(home, free_port()) as second:
            _, told = second.communicate()
            assert second.returncode == 1
            assert told.startswith(f"error: {home}: another `nextscale up` is serving this home ")
            assert f"at http://127.0.0.1:{port}. " in told
        assert running_below(home)
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130
        assert process.stderr.read().startswith("interrupted")
    assert running_below(home) == []
    socket.create_server(("127.0.0.1", port)).close()


@pytest.mark.chaos
@pytest.mark.timeout(3600)
@pytest.mark.parametrize("seed", range(10))
def test_nothing_is_left_whenever_and_however_up_is_ended(seed: int, tmp_path: Path) -> None:
    """By one signal or several, to `up` or to its supervisor, from the first import to the last cleanup."""
    random = Random(seed)
    port, home = free_port(), tmp_path / "home"
    polite = [signal.SIGINT, signal.SIGTERM, signal.SIGHUP]
    with up(home, port) as process:
        time.sleep(2.5 * (seed + random.random()))
        for number in (random.choice([*polite, signal.SIGKILL]), *random.sample(polite, random.randrange(3))):
            with contextlib.suppress(psutil.NoSuchProcess):
                family = psutil.Process(process.pid)
                random.choice([family, *family.children()]).send_signal(number)
            time.sleep(random.choice([0, 0, 0.1, 2]))
        process.communicate()
        while running_below(home):
            time.sleep(0.1)
    with up(home, port) as again:
        assert again.stdout is not None
        assert again.stdout.readline().startswith("starting (log: "), "home and port are free"


@pytest.mark.chaos
def test_a_server_that_cannot_start_says_why(tmp_path: Path) -> None:
    home = tmp_path / "home"
    (home / "dagster").mkdir(parents=True)
    (home / "dagster" / "dagster.yaml").write_text("telemetry: [not, a, mapping]\n")
    command = [COMMAND, "up", "--home", str(home), "--port", str(free_port())]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=200)
    assert done.returncode == 1
    assert done.stderr.startswith(f"error: {home / 'dagster' / 'up.log'}: the web server did not start. ")
    assert done.stderr.count("\n") == 1
