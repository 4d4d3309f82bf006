"""Time nextscale's commands from start to exit, beside `python -c "import torch"` and an earlier checkout.

    git worktree add --detach /tmp/before 2854385
    python -m bench.orchestration.startup --before /tmp/before

All commands run in turn, each in a new process, after one round that fills the caches. `curate` runs ten
images through `t2i/captioned` in a new home, which `status` and `up` then use. `up` is timed until its first
page arrives, and `up-dagster` until Dagster responds. CPU time is summed over all processes of a command.
Wall time is only meaningful on an idle machine.
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import socket
import statistics
import subprocess
import sys
import threading
import time
import urllib.request
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import psutil
from PIL import Image

from bench.harness import write_result

TORCH = "import torch"
MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"

SAMPLING_SECONDS = 0.2

Seconds = tuple[float, float]
"""A pair of wall-clock seconds and CPU seconds."""

Command = Callable[[Path, Path], Seconds]
"""A function that times one command, given a checkout and a working folder that all rounds share."""


def python(code: str, checkout: Path, folder: Path, *arguments: str, until: str | None = None) -> Seconds:
    """Run Python code against a checkout's nextscale, and return its wall-clock and CPU seconds.

    The code runs until it exits or, if `until` is given, until that URL responds. If it fails, this script
    exits with its output.
    """
    changed = {"PYTHONPATH": str(checkout / "src"), "NEXTSCALE_HOME": str(folder / "home")}
    environment = os.environ | changed | {"PYTHONDONTWRITEBYTECODE": ""}
    log, command = folder / "log", [sys.executable, "-c", code, *arguments]
    start, waited_for = time.perf_counter(), _cpu_of_children()
    with (
        log.open("w") as stream,
        subprocess.Popen(command, cwd=folder, env=environment, stdout=stream, stderr=stream) as process,
        _cpu_of_family(process.pid) as sampled,
    ):
        while until and process.poll() is None and not _answers(until):
            time.sleep(0.05)
        if not until:
            process.wait()
        seconds = time.perf_counter() - start, max(sampled(), _cpu_of_children() - waited_for)
        has_failed = process.poll() != (None if until else 0)
        process.terminate()
    if has_failed:
        sys.exit(log.read_text())
    return seconds


def _answers(url: str) -> bool:
    try:
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url) as answer:
            return bool(answer.read())
    except OSError:
        return False


def _cpu_of_children() -> float:
    """Return the exact CPU seconds of the child processes that have exited and been waited for.

    This leaves out Ray's workers, because nothing waits for them.
    """
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


@contextmanager
def _cpu_of_family(pid: int) -> Iterator[Callable[[], float]]:
    """Yield a function that returns the total CPU seconds of a process and its descendants.

    A background thread samples the processes, so one that has exited counts with its last sampled time.
    """
    seen: dict[int, float] = {}
    over = threading.Event()

    def total() -> float:
        with suppress(psutil.Error):
            for one in (first := psutil.Process(pid), *first.children(recursive=True)):
                with suppress(psutil.Error):
                    seen[one.pid] = sum(one.cpu_times()[:2])
        return sum([*seen.values()])

    def sample() -> None:
        while not over.wait(SAMPLING_SECONDS):
            total()

    threading.Thread(target=sample, daemon=True).start()
    try:
        yield total
    finally:
        over.set()


def nextscale(*arguments: str) -> Command:
    """Return a function that times the `nextscale` command with these arguments."""
    return lambda checkout, folder: python(MAIN, checkout, folder, *arguments)


def curate(checkout: Path, folder: Path) -> Seconds:
    """Curate ten captioned 512x512 images in a new home, and return the wall-clock and CPU seconds."""
    shutil.rmtree(folder / "home", ignore_errors=True)
    (folder / "images").mkdir(exist_ok=True)
    for number in range(10):
        pixels = np.random.default_rng(number).integers(256, size=(128, 128, 3), dtype=np.uint8)
        Image.fromarray(pixels).resize((512, 512)).save(folder / f"images/{number}.jpg")
        (folder / f"images/{number}.txt").write_text(f"Colourful noise, number {number}.")
    recipe = ("--recipe", "folder", "--set", "sources.t2i.uri=images")
    return python(MAIN, checkout, folder, "run", *recipe, "--select", "t2i/captioned")


def up(path: str, checkout: Path, folder: Path) -> Seconds:
    """Start `nextscale up`, and return the wall-clock and CPU seconds until the page at `path` responds."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    return python(MAIN, checkout, folder, "up", "--port", str(port), until=f"http://127.0.0.1:{port}{path}")


COMMANDS: dict[str, Command] = {
    "generate": nextscale("generate", "a red circle", "--model", "builtin", "--n", "1", "-o", "circle.png"),
    "edit": nextscale("generate", "Make it blue.", "--model", "builtin", "--n", "1", "-i", "circle.png"),
    "curate": curate,
    "status": nextscale("status"),
    "up": partial(up, "/"),
    "up-dagster": partial(up, "/dagster/server_info"),
}
"""The commands to time, by name and in running order. Later commands use the outputs of earlier ones."""


def measure(calls: Mapping[str, Callable[[], Seconds]], rounds: int) -> dict[str, dict[str, float]]:
    """Return the median wall-clock and CPU seconds of each call, after one uncounted warm-up round."""
    found: dict[str, list[Seconds]] = {name: [] for name in calls}
    for _ in range(rounds + 1):
        for name, call in calls.items():
            found[name].append(call())
    return {
        name: {
            kind: statistics.median(pair[n] for pair in pairs[1:]) for n, kind in enumerate(("wall", "cpu"))
        }
        for name, pairs in found.items()
    }


def main() -> None:
    """Time the commands, print a table, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--before", type=Path, help="an earlier checkout to compare with")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=list(COMMANDS), help="and write no result")
    options = parser.parse_args()
    checkouts = {"": Path(__file__).resolve().parents[2]}
    checkouts |= {" before": options.before.resolve()} if options.before else {}
    names, load = options.only or list(COMMANDS), os.getloadavg()[0]
    with TemporaryDirectory() as work:
        calls: dict[str, Callable[[], Seconds]] = {TORCH: partial(python, TORCH, checkouts[""], Path(work))}
        for name in names:
            for number, (label, checkout) in enumerate(checkouts.items()):
                (folder := Path(work, str(number))).mkdir(exist_ok=True)
                calls[name + label] = partial(COMMANDS[name], checkout, folder)
        seconds = measure(calls, options.rounds)
    pairs = [(name, TORCH) for name in seconds if name != TORCH]
    pairs += [(name, f"{name} before") for name in names if options.before]
    ratios = {
        f"{name} / {other}": {kind: value / seconds[other][kind] for kind, value in seconds[name].items()}
        for name, other in pairs
    }
    print(f"{'':36}{'wall':>8}{'CPU':>8}")
    for name, values in (seconds | ratios).items():
        print(f"{name:36}{values['wall']:8.2f}{values['cpu']:8.2f}")
    if not options.only:
        figures = {"seconds": seconds, "ratios": ratios, "rounds": options.rounds, "load_at_start": load}
        write_result("startup", figures, ["torch", "dagster", "ray"])


if __name__ == "__main__":
    main()
