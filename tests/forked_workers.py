"""Fork processes from one that has already imported torch and the like, saving seconds for each.

Ray starts a worker by running `sys.executable` on its `default_worker.py`, and people run `nextscale`. When
tests do either, `sys.executable` is a launcher that makes this process fork instead. The fork runs the same
file with the same arguments, environment and folder, and can crash or be killed like any other process.
"""

from __future__ import annotations

import atexit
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
import traceback
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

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
    "pyarrow.dataset",
    "s3fs",
    "typer.rich_utils",
    "webdataset",
)
"""None of these may import Ray or the command line, which read their environment on import."""

LAUNCHER = """#!{python} -SE
import json, os, socket, sys

if sys.argv[1] == "-u" and os.path.basename(sys.argv[2]) in ("monitor.py", "log_monitor.py"):
    sys.exit()  # Ray's autoscaler has no nodes to start, and nobody asked for the logs of workers
if os.path.basename(sys.argv[1]) not in ("default_worker.py", "_lone_worker.py", "nextscale"):
    os.execv({python!r}, [{python!r}, *sys.argv[1:]])
with socket.socket(socket.AF_UNIX) as forks:
    forks.connect({address!r})
    wanted = json.dumps([sys.argv, os.getcwd(), dict(os.environ)]).encode()
    socket.send_fds(forks, [len(wanted).to_bytes(4, "big")], [0, 1, 2])
    forks.sendall(wanted)
    sys.exit(ord(forks.recv(1) or b"\\1"))  # returns when the fork has ended
"""


@contextmanager
def forked_workers() -> Iterator[tuple[str, Callable[[], None]]]:
    """An interpreter for Ray's workers, valid in the context, and a function that waits until it is ready."""
    if sys.platform != "linux":  # elsewhere, the libraries that torch loads do not survive a fork
        yield sys.executable, lambda: None
        return
    with TemporaryDirectory() as folder:
        launcher, address = Path(folder, "python"), f"{folder}/forks"
        launcher.write_text(LAUNCHER.format(python=sys.executable, address=address))
        launcher.chmod(0o700)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen([sys.executable, __file__, address], **pipes) as process:

            @cache
            def wait() -> None:
                assert process.stdout is not None
                assert process.stdout.readline(), "it ended before everything was imported"

            yield str(launcher), wait


def serve(address: str) -> socket.socket:
    """Fork a process for every requested worker, until standard input ends.

    Returns only in the forks, which are set up like their launcher. The launcher waits until the returned
    socket is closed.
    """
    server = socket.socket(socket.AF_UNIX)
    server.bind(address)
    server.listen()
    print(flush=True)
    while sys.stdin not in select.select([sys.stdin, server], [], [])[0]:
        launcher, _ = server.accept()
        size, streams, _, _ = socket.recv_fds(launcher, 4, 3)
        with launcher.makefile("rb") as reader:
            wanted = json.loads(reader.read(int.from_bytes(size, "big")))
        if os.fork() == 0:
            server.close()
            become(*wanted, streams)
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
    sys.executable, *sys.argv = arguments
    sys.path[0] = str(Path(sys.argv[0]).parent)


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
        runpy.run_path(sys.argv[0], run_name="__main__")
        code = 0
    except SystemExit as end:
        code = end.code if isinstance(end.code, int) else int(bool(end.code))
    except BaseException:
        traceback.print_exc()
    atexit._run_exitfuncs()
    sys.stdout.flush()
    launcher.send(bytes([code]))
    os._exit(code)  # freeing what was imported would take longer than most commands
