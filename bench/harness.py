"""Shared by all benchmarks: timing, and results that name their hardware, versions, commit and command."""

from __future__ import annotations

import json
import os
import platform
import re
import shlex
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
    """Write `bench/results/<name>-<device>.json` and print it as the last line, `RESULT {json}`."""
    result = {
        "benchmark": name,
        "device": device,
        "hardware": hardware(),
        "versions": {"python": platform.python_version()} | {p: version(p) for p in packages},
        "commit": _commit(),
        "command": _command(),
        "figures": figures,
    }
    RESULTS.mkdir(exist_ok=True)
    path = RESULTS / f"{name}-{device}.json"
    path.write_text(json.dumps(result, indent=2, sort_keys=True) + "\n", encoding="utf-8")
    print(f"RESULT {json.dumps(result, sort_keys=True)}")


def kept(folder: Path, key: str, compute: Callable[[], Any]) -> Any:
    """A result that is computed once, and then read from its JSON file."""
    path = folder / f"{key}.json"
    if not path.exists():
        text = json.dumps(compute())
        path.parent.mkdir(parents=True, exist_ok=True)
        path.with_suffix(".partial").write_text(text, encoding="utf-8")
        path.with_suffix(".partial").replace(path)
    return json.loads(path.read_bytes())


def seconds_in_turn(calls: Mapping[str, Call], rounds: int, device: str) -> dict[str, float]:
    """Median seconds of each call; calls alternate in every round. Warm them up first."""
    found: dict[str, list[float]] = {name: [] for name in calls}
    for _ in range(rounds):
        for name, call in calls.items():
            found[name].append(timed(call, device))
            print(name, found[name][-1], flush=True)
    return {name: statistics.median(values) for name, values in found.items()}


def timed(call: Call, device: str) -> float:
    """Seconds of one call, until the device has finished."""
    start = time.perf_counter()
    call()
    if device == "cuda":
        import torch

        torch.cuda.synchronize()
    return time.perf_counter() - start


def peak_mib() -> int:
    """Peak resident memory of this process. Unlike `ru_maxrss`, it does not start at the parent's."""
    return int(re.findall(r"VmHWM:\s*(\d+)", Path("/proc/self/status").read_text())[0]) >> 10


def hardware() -> dict[str, Any]:
    """This machine: processor, cores available to this process, memory in GiB."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return {"processor": _processor(), "cores": len(os.sched_getaffinity(0)), "memory_gib": round(memory, 1)}


def _processor() -> str:
    for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
        if line.startswith("model name"):
            return line.split(":", 1)[1].strip()
    return platform.machine()


def _commit() -> str:
    """The commit, marked if anything but results differs from it."""
    commit = _git("rev-parse", "--short=12", "HEAD") or "unknown"
    changed = _git("status", "--porcelain", "--", ":/", ":!results")
    return f"{commit}-dirty" if changed else commit


def _command() -> str:
    """How the script was called, with PATH for paths, which would mean nothing on another machine."""
    arguments = (re.sub(r"(^|=)\.{0,2}/.*", r"\1PATH", one) for one in sys.argv[1:])
    script = Path(sys.argv[0])
    return shlex.join(["python", "-m", f"bench.{script.parent.name}.{script.stem}", *arguments])


def _git(*arguments: str) -> str:
    done = subprocess.run(
        ["git", *arguments], cwd=Path(__file__).parent, capture_output=True, text=True, check=False
    )
    return done.stdout.strip()
