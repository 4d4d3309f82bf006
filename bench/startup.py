"""How long commands take from start to end, beside `python -c "import torch"` and an earlier checkout.

    git worktree add --detach /tmp/before 2854385
    python bench/startup.py --before /tmp/before

All commands run in turn, each in a new process, after one round that fills the caches. CPU time includes that
of the child processes that a command waits for; wall time means something only on an idle machine.
"""

from __future__ import annotations

import argparse
import os
import resource
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory

from harness import write_result

TORCH = "import torch"
MAIN = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"

Command = Callable[[Path, Path], object]
"""Runs with the code of a checkout, in a folder that is kept between rounds."""


def python(code: str, checkout: Path, folder: Path, *arguments: str) -> None:
    """Run a program in a new process that imports nextscale from a checkout."""
    changed = {"PYTHONPATH": str(checkout / "src"), "NEXTSCALE_HOME": str(folder / "home")}
    environment = os.environ | changed | {"PYTHONDONTWRITEBYTECODE": ""}
    command = [sys.executable, "-c", code, *arguments]
    done = subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        sys.exit(done.stderr)


def nextscale(*arguments: str) -> Command:
    """The command line with these arguments."""
    return lambda checkout, folder: python(MAIN, checkout, folder, *arguments)


COMMANDS: dict[str, Command] = {
    "generate": nextscale("generate", "a red circle", "--model", "builtin", "--n", "1", "-o", "circle.png"),
    "edit": nextscale("generate", "Make it blue.", "--model", "builtin", "--n", "1", "-i", "circle.png"),
}
"""In the order in which they run."""


def measure(calls: Mapping[str, Callable[[], object]], rounds: int) -> dict[str, dict[str, float]]:
    """Median wall and CPU seconds of each call, after a round that is not counted."""
    found: dict[str, list[tuple[float, float]]] = {name: [] for name in calls}
    for _ in range(rounds + 1):
        for name, call in calls.items():
            wall, cpu = time.perf_counter(), _cpu_seconds()
            call()
            found[name].append((time.perf_counter() - wall, _cpu_seconds() - cpu))
    return {
        name: {
            kind: statistics.median(pair[n] for pair in pairs[1:]) for n, kind in enumerate(("wall", "cpu"))
        }
        for name, pairs in found.items()
    }


def _cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def main() -> None:
    """Measure, print a table, and write the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--before", type=Path, help="an earlier checkout to compare with")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", nargs="+", choices=list(COMMANDS), help="and write no result")
    options = parser.parse_args()
    checkouts = {"": Path(__file__).resolve().parents[1]}
    checkouts |= {" before": options.before.resolve()} if options.before else {}
    names, load = options.only or list(COMMANDS), os.getloadavg()[0]
    with TemporaryDirectory() as work:
        calls: dict[str, Callable[[], object]] = {TORCH: partial(python, TORCH, checkouts[""], Path(work))}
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
