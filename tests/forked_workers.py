"""Fork processes from one that has already imported torch and the like, saving eight seconds for each.

A launcher takes the arguments of `python`. It makes this process fork, passes on signals, and ends with the
fork, which is killed if the launcher is. The fork has the launcher's environment, folder and open files.

Tests start the launcher as `warm_python()` or the fixture `forked_python`. Wherever a worker, a job or a
helper of Ray or Dagster is started, `startup/sitecustomize.py` turns it into a launcher too.
"""

from __future__ import annotations

import atexit
import fcntl
import gc
import importlib
import io
import json
import os
import runpy
import select
import signal
import socket
import subprocess
import sys
import tempfile
import traceback
import weakref
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import psutil

IMPORTED = (
    "nextscale.jobs.common.models.load",
    "nextscale.jobs.common.charts.style",
    "nextscale.model.semantic",
    "nextscale.assets.planner.plan",
    "nextscale.pipelines.project",
    "nextscale.jobs.sample_data.scenes.videos",
    "boto3",
    "cv2",
    "dagster",
    "diffusers.models.autoencoders",
    "fastapi",
    "grpc",
    "imagehash",
    "pandas",
    "pyarrow.dataset",
    "pydantic.v1",
    "s3fs",
    "torch._inductor.compile_fx",
    "torchmetrics.functional.image",
    "typer.rich_utils",
    "webdataset",
)
"""None of these may import Ray, DeepSpeed or the command line, which read their environment on import."""

WITH_RAY = ("ray.dag", "ray.train.torch", "nextscale.jobs.train.run")
RAY_SERVICES = (
    "ray.dashboard.dashboard",
    "ray.dashboard.http_server_agent",
    "ray.dashboard.modules.aggregator.aggregator_agent",
    "ray.dashboard.modules.reporter.reporter_agent",
)
OF_WORKER = ("RAY_JOB_ID", "RAY_RAYLET_PID")

DRAFTS_VARIABLE = "TESTS_DRAFT_CHARTS"
"""Set if the tests draw charts at draft quality. The forks must then do the same, to give the same bytes."""

VARIABLE = "TESTS_LAUNCHER"
READ_ON_IMPORT = ("HF_", "OMP_NUM_THREADS", "REPORTER_", "TORCH_", "TRITON_")
LOW_FILES = 250
"""File descriptors below this number are the launcher's."""

LAUNCHER = """#!{python} -SE
import json, os, signal, socket, sys

if {{name: value for name, value in os.environ.items() if name.startswith({names!r})}} != {settings!r}:
    os.execv({python!r}, [{python!r}, "-Xunforked", *sys.argv[1:]])
files = [number for number in range({low}) if os.path.lexists(f"/proc/self/fd/{{number}}")]
with socket.socket(socket.AF_UNIX) as forks:
    forks.connect({address!r})
    worker = list(map(os.environ.get, {worker!r}))
    forks.send(" ".join(worker if all(worker) else ()).encode().ljust(32))
    wanted = json.dumps([os.getpid(), sys.argv[1:], os.getcwd(), dict(os.environ), files]).encode()
    socket.send_fds(forks, [len(wanted).to_bytes(4, "big")], files)
    forks.sendall(wanted)
    fork = int.from_bytes(forks.recv(4), "big")
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _: os.kill(fork, number))
    if code := forks.recv(1):  # returns when the fork has ended
        sys.exit(ord(code))
os.kill(os.getpid(), signal.SIGKILL)
"""


@contextmanager
def forked_workers() -> Iterator[tuple[str, Callable[[], None]]]:
    """The launcher, valid in the context, and a function that waits until it is ready."""
    # Imported here because this file also runs as a script, which cannot import `tests`.
    from tests.waiting import wait_for_line, wait_for_process

    if sys.platform != "linux":  # elsewhere, the libraries that torch loads do not survive a fork
        yield sys.executable, lambda: None
        return
    with tempfile.TemporaryDirectory() as folder:
        launcher, address = Path(folder, "python"), f"{folder}/forks"
        settings = {name: value for name, value in os.environ.items() if name.startswith(READ_ON_IMPORT)}
        constants = {"names": READ_ON_IMPORT, "worker": OF_WORKER, "low": LOW_FILES}
        launcher.write_text(
            LAUNCHER.format(python=sys.executable, address=address, settings=settings, **constants)
        )
        launcher.chmod(0o700)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        # The server imports a module beside its script, and a `conftest.py` may have set this variable.
        env = {name: value for name, value in os.environ.items() if name != "PYTHONSAFEPATH"}
        with subprocess.Popen([sys.executable, __file__, address], env=env, **pipes) as process:

            @cache
            def wait() -> None:
                wait_for_line(process.stdout, "the fork server to import its libraries")

            try:
                yield str(launcher), wait
            finally:
                process.stdin.close()
                wait_for_process(process, "the fork server")


def warm_python() -> str:
    """The launcher if there is one, for a program whose imports are not what is tested."""
    return os.environ.get(VARIABLE, sys.executable)


def descendants(process: int | None = None, named: str = "") -> list[psutil.Process]:
    """Of a process, by default this one, if their command starts so. A launcher's fork is its child."""
    psutil.process_iter.cache_clear()
    everyone = {one.pid: one for one in psutil.process_iter(["ppid", "cmdline"])}
    commands = {pid: " ".join(one.info["cmdline"] or ()) for pid, one in everyone.items()}
    family = [process or os.getpid()]
    for parent in family:  # which grows
        family += [pid for pid, one in everyone.items() if one.info["ppid"] == parent]
        note = Path(warm_python()).with_name(str(parent))
        if warm_python() in commands.get(parent, "") and note.exists():  # ids are reused
            family += {int(note.read_text())} & everyone.keys() - set(family)
    return [everyone[pid] for pid in family[1:] if commands[pid].startswith(named)]


def kill_group(process: subprocess.Popen[Any]) -> None:
    """SIGKILL the group that a process leads, and wait. A launcher's fork leads a group of its own."""
    from tests.waiting import wait_for_process, wait_until  # see `forked_workers`

    leaders = [process.pid]
    if (note := Path(warm_python()).with_name(str(process.pid))).exists():
        leaders.insert(0, int(note.read_text()))
    for leader in leaders:
        with suppress(ProcessLookupError):
            os.killpg(leader, signal.SIGKILL)
    wait_for_process(process, "the killed process")

    def is_left(one: psutil.Process) -> bool:
        with suppress(psutil.NoSuchProcess, ProcessLookupError):
            return os.getpgid(one.pid) in leaders and (one.pid in leaders or one.status() != "zombie")
        return False

    # A child that has not reached `exec` holds its parent's locks.
    members = list(filter(is_left, psutil.process_iter()))
    wait_until(lambda: not any(map(is_left, members)), f"the killed process groups {leaders} to exit")


def branch(address: str) -> socket.socket:
    """Hand each launcher to a fork of this process that has imported Ray, until standard input ends.

    Ray reads a worker's job and raylet on import, so each pair has its own branch, and so have all other
    processes together. Returns only in the branches: the socket on which their launchers arrive.
    """
    server = socket.create_server(address, family=socket.AF_UNIX)
    branches: dict[tuple[str, ...], socket.socket] = {}
    print(flush=True)
    while sys.stdin not in select.select([sys.stdin, server], [], [])[0]:
        with server.accept()[0] as launcher:
            for ended in [one for one in branches if one and not psutil.pid_exists(int(one[1]))]:
                branches.pop(ended).close()
            if (worker := tuple(launcher.recv(32).decode().split())) not in branches:
                branches[worker], arrivals = socket.socketpair()
                if os.fork() == 0:
                    for one in (server, *branches.values()):
                        one.close()
                    import_ray(worker)
                    return arrivals
                arrivals.close()
            socket.send_fds(branches[worker], [b"."], [launcher.fileno()])
    os._exit(0)


def import_ray(worker: tuple[str, ...]) -> None:
    """Import Ray and the modules that need it, for workers with these values of `OF_WORKER` or for others."""
    os.environ.update(zip(OF_WORKER, worker, strict=False))
    import ray

    if ray.JobID.nil().hex() in worker:  # only the first few have no job
        return
    # The first random id would seed Ray's generator, and all forks would then make the same ids.
    kind = ray.actor.ActorClassID
    ray.actor.ActorClassID = SimpleNamespace(from_random=lambda: kind(os.urandom(kind.size())))
    for module in WITH_RAY if worker else WITH_RAY + RAY_SERVICES:
        importlib.import_module(module)
    ray.actor.ActorClassID = kind


def serve(address: str, arrivals: socket.socket) -> None:
    """Fork a process for every launcher that arrives.

    Returns only in the forks, which are set up like their launcher, and send it their exit code.
    """
    while arrived := socket.recv_fds(arrivals, 1, 1)[1]:
        launcher = socket.socket(fileno=arrived[0])
        size, files, _, _ = socket.recv_fds(launcher, 4, LOW_FILES)
        with launcher.makefile("rb") as reader:
            request = reader.read(int.from_bytes(size, "big"))
        if request.endswith(b"]]") and os.fork() == 0:  # a launcher may be killed before it has asked
            arrivals.close()
            process, *wanted, numbers = json.loads(request)
            (note := Path(f"{address}-{process}")).write_text(str(os.getpid()))
            note.rename(note.with_name(str(process)))
            launcher = socket.socket(fileno=moved_up(launcher.detach()))
            for number, file in dict(zip(numbers, map(moved_up, files), strict=True)).items():
                os.dup2(file, number)
                os.close(file)
            become(*wanted)
            die_with(launcher)
            return
        for descriptor in (launcher.detach(), *files):
            os.close(descriptor)
    os._exit(0)


def moved_up(descriptor: int) -> int:
    """Give an open file a number that launchers do not use. It stays open if the fork calls `exec`."""
    moved = fcntl.fcntl(descriptor, fcntl.F_DUPFD, LOW_FILES)
    os.close(descriptor)
    return moved


def become(arguments: list[str], folder: str, environment: dict[str, str]) -> None:
    """Take over the arguments, folder, environment and streams of the launcher."""
    os.setpgrp()  # Ray kills a worker together with its process group
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    out, err = (io.BufferedWriter(io.FileIO(number, "w", closefd=False)) for number in (1, 2))
    sys.stdout, sys.stderr = io.TextIOWrapper(out), io.TextIOWrapper(err, line_buffering=True)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    tempfile.tempdir = None
    sys.argv = arguments
    sys.path[:1] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))
    # What Ray has read on import, and differs between processes.
    ray = sys.modules["ray"]
    ray._config.initialize("")
    constants = ray._private.ray_constants
    constants.ENABLE_RAY_CLUSTER = constants.env_bool(constants.ENABLE_RAY_CLUSTERS_ENV_VAR, True)


def die_with(launcher: socket.socket) -> None:
    """Tell the launcher this process's id and exit code. The kernel kills it when the socket closes."""
    fcntl.fcntl(launcher, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(launcher, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(launcher, fcntl.F_SETFL, os.O_ASYNC)
    launcher.send(os.getpid().to_bytes(4, "big"))
    os.register_at_fork(after_in_child=launcher.close)

    def tell_and_exit(code: int, end: Callable[[int], None] = os._exit) -> None:
        with suppress(OSError):  # in a child, the socket is closed
            launcher.send(bytes([code % 256]))
        end(code)

    os._exit = tell_and_exit


def run() -> None:
    """Do what `python` does with `sys.argv`: a script, `-m MODULE` or `-c CODE`."""
    first = sys.argv[0]
    if "PYTHONSAFEPATH" not in os.environ:
        sys.path.insert(0, "" if first in ("-m", "-c") else str(Path(first).parent))
    if first == "-m":
        runpy.run_module(sys.argv.pop(1), run_name="__main__", alter_sys=True)
    elif first == "-c":
        main = sys.modules["__main__"] = ModuleType("__main__")
        exec(sys.argv.pop(1), vars(main))
    else:
        runpy.run_path(first, run_name="__main__")


def freeze_imports() -> None:
    """Keep what is imported, now and later, out of garbage collections: actors collect after every stage."""
    frozen = len(sys.modules)

    def after_collection(phase: str, details: dict[str, int]) -> None:
        nonlocal frozen
        if (phase, details["generation"]) == ("stop", 2) and len(sys.modules) > frozen:
            frozen = len(sys.modules)
            gc.freeze()

    gc.freeze()  # which also lets forks share this memory for longer
    gc.callbacks.append(after_collection)


if __name__ == "__main__":
    gc.disable()  # imports leave little garbage
    reserved = [os.dup(0) for _ in range(LOW_FILES)]  # some imports keep files open
    if DRAFTS_VARIABLE in os.environ:
        charts = importlib.import_module("remembered_charts")
        charts.remember_charts()
        charts.draft_charts()
    for module in IMPORTED:
        importlib.import_module(module)
    runpy.run_path(str(Path(__file__).with_name("dagster_databases.py")))["prepare_for_forks"]()
    for descriptor in reserved:
        os.close(descriptor)
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for the forks
    for finalizer in list(weakref.finalize._registry):  # or each fork would unregister torch's operators
        finalizer.atexit = False
    arrivals = branch(sys.argv[1])
    freeze_imports()
    gc.enable()
    serve(sys.argv[1], arrivals)
    code = 1
    try:
        run()
        code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(bool(end.code))
    except BaseException:
        traceback.print_exc()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    os._exit(code)  # freeing what was imported would take longer than most commands
