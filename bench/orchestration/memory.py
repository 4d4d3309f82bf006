"""Measure the peak memory of commands and stages on synthetic catalogues of 1 and 10 million records.

    python -m bench.orchestration.memory --against CHECKOUT [--records 1000000 10000000] FOLDER

The checkout of an earlier release builds the homes (`large_home.py`), so that both versions can read them.
They take about 4 GB in `FOLDER`, and are reused. Each task of `memory_tasks.py` then runs once with each
version, in a new process and on its own copy of the home. A process that exceeds 8 GB is killed.
Finished runs are stored in `FOLDER` by commit, so an interrupted benchmark resumes.
"""

from __future__ import annotations

import argparse
import json
import os
import shutil
import subprocess
import sys
import time
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import psutil

from bench.harness import kept, write_result
from bench.orchestration.memory_tasks import DROP_TASKS, HOME_TASKS
from bench.orchestration.pages import ROOT, link_or_copy, select_code

_LIMIT_MB = 8000
_RUN_TASK = f"""
import runpy, sys
sys.path.append({str(ROOT)!r})
runpy.run_module("bench.orchestration.memory_tasks", run_name="__main__")
"""


def main() -> None:
    """Build the homes, run every task with both versions, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--against", type=Path, required=True, help="a checkout of an earlier release")
    parser.add_argument("--records", type=int, nargs="+", default=[10**6, 10**7], help="multiples of 500,000")
    parser.add_argument(
        "--tasks", nargs="+", choices=HOME_TASKS | DROP_TASKS, default=HOME_TASKS | DROP_TASKS
    )
    options = parser.parse_args()
    versions, found = {"earlier": options.against, "current": ROOT}, dict[str, Any]()
    for task in options.tasks:
        for name in map(str, options.records if task in HOME_TASKS else ["drop"]):
            data = options.folder.absolute() / name
            if not data.exists():
                subprocess.run(_command("build", data), env=select_code(options.against), check=True)
            for version, checkout in versions.items():
                key = f"runs/{_read_commit(checkout)}-{task}-{name}"
                run = kept(options.folder, key, partial(measure, task, data, checkout))
                found.setdefault(task, {}).setdefault(name, {})[version] = run
                print(task, name, version, run, flush=True)
    figures = {"tasks": found, "against": _read_commit(options.against), "load": round(os.getloadavg()[2], 1)}
    write_result("memory", figures, ["duckdb", "pyarrow", "numpy"])


def measure(task: str, data: Path, checkout: Path) -> dict[str, Any]:
    """Run a task with a checkout's code on a copy of some data, and return its memory, time and answer."""
    with TemporaryDirectory(dir=data.parent) as folder:
        copy = shutil.copytree(data, Path(folder, "data"), copy_function=link_or_copy)
        with psutil.Popen(_command(task, copy), env=select_code(checkout), stdout=subprocess.PIPE) as process:
            while process.poll() is None:
                if process.memory_info().rss > _LIMIT_MB * 10**6:
                    process.kill()
                    return {"killed_above_mb": _LIMIT_MB}
                time.sleep(0.05)
            return dict(json.load(process.stdout))


def _read_commit(checkout: Path) -> str:
    return subprocess.check_output(["git", "rev-parse", "--short=8", "HEAD"], cwd=checkout, text=True).strip()


def _command(task: str, data: Path) -> list[str]:
    return [sys.executable, "-c", _RUN_TASK, task, str(data)]


if __name__ == "__main__":
    main()
