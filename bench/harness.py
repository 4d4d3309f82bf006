"""Helpers that all benchmarks share, for timing calls, caching results and writing result files.

Each result file records the hardware, package versions, commit and command that produced it.
"""

from __future__ import annotations

import json
import os
import platform
import re
import shlex
import shutil
import statistics
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from importlib.metadata import version
from pathlib import Path
from typing import Any

Call = Callable[[], object]

RESULTS = Path(__file__).parent / "results"


def write_result(name: str, figures: dict[str, Any], packages: list[str], device: str = "cpu") -> None:
    """Write a benchmark's metrics to `bench/results/<name>-<device>.json`.

    The file also records the hardware, the versions of `packages`, the commit and the command. The same JSON
    is printed on one line, as `RESULT {json}`.
    """
    result = build_result(name, figures, packages, device)
    RESULTS.mkdir(exist_ok=True)
    path = RESULTS / f"{name}-{device}.json"
    path.write_text(json.dumps(result, indent=2, sort_keys=True) + "\n", encoding="utf-8")
    print(f"RESULT {json.dumps(result, sort_keys=True)}")


def build_result(name: str, figures: dict[str, Any], packages: list[str], device: str) -> dict[str, Any]:
    """Return the contents of a result file: the metrics, and where and how they were measured."""
    return {
        "benchmark": name,
        "device": device,
        "hardware": hardware(),
        "versions": {"python": platform.python_version()} | {p: version(p) for p in packages},
        **describe_run(),
        "figures": figures,
    }


def describe_run() -> dict[str, str]:
    """Return the commit and the command line of the running benchmark."""
    return {"commit": _commit(), "command": _command()}


def kept(folder: Path, key: str, compute: Callable[[], Any]) -> Any:
    """Return the result cached in `<folder>/<key>.json`, calling `compute` first if the file is missing."""
    path = folder / f"{key}.json"
    if not path.exists():
        text = json.dumps(compute())
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_suffix(".partial").write_text(text, encoding="utf-8")
        path.with_suffix(".partial").replace(path)
    return json.loads(path.read_bytes())


def seconds_in_turn(calls: Mapping[str, Call], rounds: int, device: str) -> dict[str, float]:
    """Time the calls in alternation for several rounds, and return each call's median wall-clock seconds.

    There is no warm-up round, so the caller should warm the calls up first.
    """
    found: dict[str, list[float]] = {name: [] for name in calls}
    for _ in range(rounds):
        for name, call in calls.items():
            found[name].append(timed(call, device))
            print(name, found[name][-1], flush=True)
    return {name: statistics.median(values) for name, values in found.items()}


def timed(call: Call, device: str) -> float:
    """Return the wall-clock seconds of one call, including the wait for any GPU kernels to finish."""
    start = time.perf_counter()
    call()
    if device == "cuda":
        import torch

        torch.cuda.synchronize()
    return time.perf_counter() - start


def hardware() -> dict[str, Any]:
    """Return the processor's name, the number of cores available to this process, and the RAM in GiB."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return {"processor": _processor(), "cores": cores, "memory_gib": round(memory, 1)}


def _processor() -> str:
    info = Path("/proc/cpuinfo")  # macOS has no such file.
    for line in info.read_text(encoding="utf-8").splitlines() if info.exists() else ():
        if line.startswith("model name"):
            return line.split(":", 1)[1].strip()
    return platform.machine()


def _commit() -> str:
    """Return the short hash of HEAD, with `-dirty` appended if any file outside `results/` has changed."""
    commit = _git("rev-parse", "--short=12", "HEAD") or "unknown"
    changed = _git("status", "--porcelain", "--", ":/", ":!results")
    return f"{commit}-dirty" if changed else commit


def _command() -> str:
    """Return the command line that started the script, with `PATH` in place of its path arguments.

    The paths would mean nothing on another machine.
    """
    arguments = (re.sub(r"(^|=)\.{0,2}/.*", r"\1PATH", one) for one in sys.argv[1:])
    script = Path(sys.argv[0])
    return shlex.join(["python", "-m", f"bench.{script.parent.name}.{script.stem}", *arguments])


def _git(*arguments: str) -> str:
    if not shutil.which("git"):
        return ""
    done = subprocess.run(
        ["git", *arguments], cwd=Path(__file__).parent, capture_output=True, text=True, check=False
    )
    return done.stdout.strip()
