"""Time the README's first commands in a fresh clone of the last commit, and optionally the steps of CI.

Run `python -m bench.orchestration.fresh_clone` on an idle machine. The CPU time is that of the whole machine,
because a command's own account misses Ray's workers. Downloads that are already cached are not repeated.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import time
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil

from bench.harness import write_result

README_COMMANDS = ("make setup", "make demo", "make test")


def main() -> None:
    """Clone the checkout, time each command in the clone, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", nargs="?", help="a new folder, in which the clone is kept")
    parser.add_argument("--ci", nargs="*", default=[], metavar="STEP", help="steps of .ci/run to time too")
    options = parser.parse_args()
    with TemporaryDirectory() as temporary:
        clone = options.folder or temporary
        subprocess.run(["git", "clone", "--quiet", Path(__file__).parents[2], clone], check=True)
        commands = [*README_COMMANDS, *(f".ci/run {step}" for step in options.ci)]
        figures = {command: time_command(command, clone) for command in commands}
    write_result("fresh-clone", figures, ["dagster", "pytest", "ray", "torch"])
    if failed := [command for command, result in figures.items() if result["exit_status"]]:
        raise SystemExit(f"These commands failed: {', '.join(failed)}")


def time_command(command: str, folder: str) -> dict[str, int]:
    """Run a command in a folder, and return its exit status, its wall-clock seconds and its CPU seconds."""
    environment = os.environ | {"PYTHONDONTWRITEBYTECODE": ""}
    start, before = time.monotonic(), psutil.cpu_times()
    status = subprocess.call(command.split(), cwd=folder, env=environment)
    after = psutil.cpu_times()
    cpu = after.user + after.nice + after.system - before.user - before.nice - before.system
    result = {"exit_status": status, "seconds": round(time.monotonic() - start), "cpu_seconds": round(cpu)}
    print(command, result, flush=True)
    return result


if __name__ == "__main__":
    main()
