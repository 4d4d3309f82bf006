"""The local Ray of a run."""

from __future__ import annotations

import os
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import psutil
import pytest
from tests.forked_workers import descendants
from tests.platforms import needs_linux
from tests.waiting import DEADLINE_SECONDS

MEND = "Start Ray there, or unset RAY_ADDRESS to use only this machine"


def test_workers_do_not_import_from_the_current_folder(ray_session: None) -> None:
    import ray

    @ray.remote
    def path() -> list[str]:
        import sys

        return sys.path

    assert os.getcwd() not in ray.get(path.remote(), timeout=DEADLINE_SECONDS)


@needs_linux("a list of all sockets without root")
def test_it_listens_on_loopback_only(ray_session: None) -> None:
    import ray

    started = [
        psutil.Process(process.pid) for _, process in ray._private.worker._global_node.live_processes()
    ]
    owners = {os.getpid(), *(one.pid for process in started for one in (process, *descendants(process.pid)))}
    listening = [one for one in psutil.net_connections() if one.status == "LISTEN" and one.pid in owners]
    assert {one.laddr.ip.removeprefix("::ffff:") for one in listening} == {"127.0.0.1"}, listening


def test_workers_import_the_module_that_speeds_up_their_imports(ray_session: None) -> None:
    import ray

    is_imported = ray.remote(lambda: "nextscale.infra.launching.worker_start" in sys.modules)
    assert ray.get(is_imported.remote(), timeout=DEADLINE_SECONDS)


COLLECT_GARBAGE = """
import gc, threading
usual = gc.get_threshold()
import nextscale.infra.launching.worker_start
(timer,) = (one for one in threading.enumerate() if isinstance(one, threading.Timer))
print(gc.get_threshold()[0])
timer.function(*timer.args)
print(gc.get_threshold() == usual)
"""


def test_a_worker_collects_garbage_rarely_only_at_first() -> None:
    done = subprocess.run([sys.executable, "-c", COLLECT_GARBAGE], capture_output=True, text=True)
    assert done.stdout.split() == ["50000", "True"], done.stderr


def test_ray_has_the_module_by_which_its_bytecode_is_judged() -> None:
    import ray

    assert Path(ray.__file__).with_name("dashboard").joinpath("modules/reporter/reporter_agent.py").exists()


@pytest.mark.integration
def test_a_ray_that_does_not_answer_is_one_line() -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        address = f"127.0.0.1:{server.getsockname()[1]}"
    code = "from nextscale.infra.launching.local_ray import ensure_ray; ensure_ray()"
    environment = os.environ | {"RAY_ADDRESS": address}
    done = subprocess.run([sys.executable, "-c", code], env=environment, capture_output=True, text=True)
    message = done.stderr.splitlines()[-1]
    assert message.endswith(f"RAY_ADDRESS={address}: no Ray cluster responds. {MEND}")


TERMINATED = """
import signal
from nextscale.infra.launching.local_ray import ensure_ray

signal.signal(signal.SIGTERM, lambda *_: print("our handler"))
ensure_ray()
signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.chaos
def test_starting_ray_keeps_the_handler_of_sigterm() -> None:
    done = subprocess.run([sys.executable, "-c", TERMINATED], capture_output=True, text=True)
    assert (done.returncode, done.stdout) == (0, "our handler\n"), done.stderr
    assert "SIGTERM received" not in done.stderr


FAILING_STARTS = """
import itertools, psutil, ray, shutil, sys
from unittest.mock import patch
from nextscale.infra.launching.local_ray import ensure_ray

real, attempts = ray.init, itertools.count()

def init(**options):
    if next(attempts) >= int(sys.argv[1]):
        return real(**options)
    with (
        patch("ray._private.services.RAYLET_EXECUTABLE", shutil.which("true")),
        patch("ray._private.services.get_node", side_effect=RuntimeError),  # as it would after 30 s
        patch("ray._private.node.time", wraps=ray._private.node.time) as clock,
    ):
        clock.monotonic = itertools.count(step=60).__next__
        return real(**options)

ray.init = init
try:
    ensure_ray()
    print(ray.get(ray.remote(lambda: "works").remote(), timeout=300))
finally:
    print([child.name() for child in psutil.Process().children()].count("gcs_server"))
"""


@pytest.mark.chaos
@pytest.mark.parametrize(("failures", "printed"), [("1", ["works", "1"]), ("3", ["0"])])
def test_a_local_ray_that_does_not_start_is_removed_and_tried_again(failures, printed) -> None:
    done = subprocess.run([sys.executable, "-c", FAILING_STARTS, failures], capture_output=True, text=True)
    assert done.stdout.split() == printed, done.stderr
    assert ("UserError: Ray: did not start in 3 attempts. Run" in done.stderr) == (failures == "3")


@pytest.mark.chaos
def test_a_failed_start_names_a_limit_on_the_size_of_files() -> None:
    command = ["sh", "-c", 'ulimit -f 100000 && exec "$@"', "sh", sys.executable, "-c", FAILING_STARTS, "1"]
    done = subprocess.run(command, capture_output=True, text=True)
    assert "DiskFullError: Ray: did not start, and `ulimit -f` allows" in done.stderr


@pytest.mark.chaos
def test_a_failed_start_names_bytecode_that_cannot_be_stored() -> None:
    without_bytecode = os.environ | {"PYTHONPYCACHEPREFIX": os.devnull}
    command = [sys.executable, "-c", FAILING_STARTS, "3"]
    done = subprocess.run(command, env=without_bytecode, capture_output=True, text=True)
    assert "did not start in 3 attempts. Its modules have no compiled bytecode" in done.stderr


START_WITHOUT_BYTECODE = """
import pathlib, ray, sys
from nextscale.infra.launching.local_ray import ensure_ray

def list_compiled():
    return set(pathlib.Path(sys.pycache_prefix).rglob("ray/dashboard/**/*.pyc"))

real = ray.init

def init(**options):
    global before
    before = list_compiled()
    return real(**options)

ray.init = init
ensure_ray()
print(len(before), len(list_compiled() - before))
"""


@pytest.mark.chaos
def test_the_modules_of_rays_agent_are_compiled_before_its_time_limit_begins(tmp_path) -> None:
    environment = os.environ | {"PYTHONPYCACHEPREFIX": str(tmp_path), "PYTHONDONTWRITEBYTECODE": ""}
    environment.pop("TESTS_LAUNCHER", None)
    command = [sys.executable, "-c", START_WITHOUT_BYTECODE]
    first, second = (subprocess.run(command, env=environment, capture_output=True, text=True) for _ in "12")
    before, during = map(int, first.stdout.split())
    assert before > 10 * during, first.stderr
    assert ["compiling Ray's modules" in one.stderr for one in (first, second)] == [True, False]


@pytest.mark.integration
@pytest.mark.parametrize(("ending", "is_kept"), [("", False), ("keep_ray_logs()", True), ("1 / 0", True)])
def test_rays_logs_are_kept_only_after_a_failure(ending: str, is_kept: bool) -> None:
    code = f"from nextscale.infra.launching.local_ray import *\nensure_ray()\n{ending}"
    # Ray puts sockets there, whose paths must be short.
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:
        environment = os.environ | {"RAY_TMPDIR": folder, "RAY_ADDRESS": ""}
        subprocess.run([sys.executable, "-c", code], env=environment, check=ending != "1 / 0")
        assert any(Path(folder).glob("ray/session_2*/logs/*")) == is_kept
