"""Fork processes from one that has already imported torch and the like, saving eight seconds for each.

A launcher takes the arguments of `python`. It makes this process fork, passes on signals, and ends with the
fork, which is killed if the launcher is. The fork has the launcher's environment, folder and streams.

Tests start the launcher as `warm_python()` or the fixture `forked_python`. Wherever a worker or a job is
started, `startup/sitecustomize.py` turns it into a launcher too.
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
import time
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Any

import psutil

IMPORTED = (
    "nextscale.jobs.models.load",
    "nextscale.jobs.charts.style",
    "nextscale.model.semantic",
    "nextscale.assets.planner.plan",
    "nextscale.pipelines.project",
    "boto3",
    "cv2",
    "dagster",
    "datasketch",
    "imagehash",
    "pandas",
    "pyarrow.dataset",
    "s3fs",
    "torchmetrics.functional.image",
    "typer.rich_utils",
    "webdataset",
)
"""None of these may import Ray or the command line, which read their environment on import."""

VARIABLE = "TESTS_LAUNCHER"
READ_ON_IMPORT = ("HF_", "OMP_NUM_THREADS")

LAUNCHER = """#!{python} -SE
import json, os, signal, socket, sys

if {{name: value for name, value in os.environ.items() if name.startswith({names!r})}} != {settings!r}:
    os.execv({python!r}, [{python!r}, "-Xunforked", *sys.argv[1:]])
with socket.socket(socket.AF_UNIX) as forks:
    forks.connect({address!r})
    wanted = json.dumps([os.getpid(), sys.argv[1:], os.getcwd(), dict(os.environ)]).encode()
    socket.send_fds(forks, [len(wanted).to_bytes(4, "big")], [0, 1, 2])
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
    if sys.platform != "linux":  # elsewhere, the libraries that torch loads do not survive a fork
        yield sys.executable, lambda: None
        return
    with tempfile.TemporaryDirectory() as folder:
        launcher, address = Path(folder, "python"), f"{folder}/forks"
        settings = {name: value for name, value in os.environ.items() if name.startswith(READ_ON_IMPORT)}
        launcher.write_text(
            LAUNCHER.format(python=sys.executable, address=address, names=READ_ON_IMPORT, settings=settings)
        )
        launcher.chmod(0o700)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, __file__, address], **pipes) as process:

            @cache
            def wait() -> None:
                assert process.stdout is not None
                assert process.stdout.readline(), "it ended before everything was imported"

            yield str(launcher), wait


def warm_python() -> str:
    """The launcher if there is one, for a program whose imports are not what is tested."""
    return os.environ.get(VARIABLE, sys.executable)


def descendants(process: int | None = None) -> list[psutil.Process]:
    """Of a process, by default this one. A launcher's fork counts as its child."""
    found, left = [], [psutil.Process(process)]
    while left:
        with suppress(psutil.NoSuchProcess):
            children = (parent := left.pop()).children()
            note = Path(warm_python()).with_name(str(parent.pid))
            if note.exists() and str(note.parent) in " ".join(parent.cmdline()):  # ids are reused
                children.append(psutil.Process(int(note.read_text())))
            found += children
            left += children
    return found


def kill_group(process: subprocess.Popen[Any]) -> None:
    """SIGKILL the group that a process leads, and wait. A launcher's fork leads a group of its own."""
    leaders = [process.pid]
    if (note := Path(warm_python()).with_name(str(process.pid))).exists():
        leaders.insert(0, int(note.read_text()))
    for leader in leaders:
        with suppress(ProcessLookupError):
            os.killpg(leader, signal.SIGKILL)
    process.wait()
    while psutil.pid_exists(leaders[0]):
        time.sleep(0.01)


def serve(address: str) -> socket.socket:
    """Fork a process for every requested worker, until standard input ends.

    Returns only in the forks, which are set up like their launcher, and send it their exit code.
    """
    server = socket.socket(socket.AF_UNIX)
    server.bind(address)
    server.listen()
    print(flush=True)
    while sys.stdin not in select.select([sys.stdin, server], [], [])[0]:
        launcher, _ = server.accept()
        size, streams, _, _ = socket.recv_fds(launcher, 4, 3)
        with launcher.makefile("rb") as reader:
            process, *wanted = json.loads(reader.read(int.from_bytes(size, "big")))
        if os.fork() == 0:
            server.close()
            (note := Path(f"{address}-{process}")).write_text(str(os.getpid()))
            note.rename(note.with_name(str(process)))
            become(*wanted, streams)
            die_with(launcher)
            return launcher
        for descriptor in (launcher.detach(), *streams):
            os.close(descriptor)
    sys.exit()


def become(arguments: list[str], folder: str, environment: dict[str, str], streams: list[int]) -> None:
    """Take over the arguments, folder, environment and streams of the launcher."""
    os.setpgrp()  # Ray kills a worker together with its process group
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    out, err = (io.BufferedWriter(io.FileIO(number, "w", closefd=False)) for number in (1, 2))
    sys.stdout, sys.stderr = io.TextIOWrapper(out), io.TextIOWrapper(err, line_buffering=True)
    os.chdir(folder)
    os.environ.clear()
    os.environ.update(environment)
    tempfile.tempdir = None
    sys.argv = arguments
    sys.path[:1] = filter(None, environment.get("PYTHONPATH", "").split(os.pathsep))


def die_with(launcher: socket.socket) -> None:
    """Tell the launcher this process's id, and have the kernel kill this process when the socket closes."""
    fcntl.fcntl(launcher, fcntl.F_SETOWN, os.getpid())
    fcntl.fcntl(launcher, fcntl.F_SETSIG, signal.SIGKILL)
    fcntl.fcntl(launcher, fcntl.F_SETFL, os.O_ASYNC)
    launcher.send(os.getpid().to_bytes(4, "big"))
    os.register_at_fork(after_in_child=launcher.close)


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
    for module in IMPORTED:
        importlib.import_module(module)
    runpy.run_path(str(Path(__file__).with_name("dagster_databases.py")))["prepare_for_forks"]()
    freeze_imports()
    gc.enable()
    signal.signal(signal.SIGCHLD, signal.SIG_IGN)  # nobody waits for the forks
    launcher, code = serve(sys.argv[1]), 1
    try:
        run()
        code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(bool(end.code))
    except BaseException:
        traceback.print_exc()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    launcher.send(bytes([code]))
    os._exit(code)  # freeing what was imported would take longer than most commands
