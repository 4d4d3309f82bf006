"""The helpers that the scorecard's parts share: splitting data, running curation and counting decisions."""

from __future__ import annotations

import hashlib
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Literal

import psutil
import pyarrow.parquet as pq

Split = Literal["tuning", "reported"]


@dataclass(frozen=True)
class Setup:
    """The data and the versions of nextscale that a part of the scorecard compares."""

    data: Path
    """The part's folder of real data. Each part's docstring describes the layout."""
    split: Split
    checkouts: Mapping[str, Path]
    """The checkouts of nextscale to score, by the name of their column: `before` and `after`."""
    work: Path
    """A folder for the planted data and the homes."""
    peers: Path | None
    """The Python interpreter of an environment with the other tools, or None to leave them out."""

    def includes(self, group: str) -> bool:
        """Return whether a video, subject or photographer is in this split, by a hash of the name."""
        return (hashlib.sha256(group.encode()).digest()[0] % 2 == 0) == (self.split == "tuning")


def count_decisions(
    decision: str, method: str, outcomes: Iterable[tuple[bool, bool]], core_seconds: float | None = None
) -> dict[str, Any]:
    """Build one entry of the results from the outcomes of a yes-or-no decision.

    Args:
        decision: what a yes means, such as "a transition is found". It names the scorecard's row.
        method: `before`, `after`, or the name of another tool.
        outcomes: the true answer and the method's answer for each case.
        core_seconds: the processor time that the method took for all cases.
    """
    counts = Counter(outcomes)
    found, wrong, missed = counts[True, True], counts[False, True], counts[True, False]
    return {
        "decision": decision,
        "method": method,
        "true_positives": found,
        "false_positives": wrong,
        "false_negatives": missed,
        "true_negatives": counts[False, False],
        "precision": round(found / (found + wrong), 3) if found + wrong else None,
        "recall": round(found / (found + missed), 3) if found + missed else None,
        "core_seconds": None if core_seconds is None else round(core_seconds, 1),
    }


def run_curation(
    checkout: Path, home: Path, select: str, settings: Sequence[str], recipe: str = "folder"
) -> float:
    """Build the asset `select` with a checkout's `nextscale run`, and return the core-seconds that it took.

    The time includes starting the command and its workers. A home that already has the asset is not built
    again, and the time of its first run is returned.

    Raises:
        RuntimeError: the command failed.
    """
    record = home / f"{select.replace('/', '-')}.seconds"
    if not record.exists():
        program = "import sys; from nextscale.pipelines.cli.main import main; sys.exit(main())"
        command = [sys.executable, "-P", "-c", program, "run", "--recipe", recipe, "--fit", "off"]
        command += ["--home", str(home), "--select", select, *(f"--set={one}" for one in settings)]
        environment = os.environ | {"PYTHONPATH": str(checkout / "src")}
        seconds = measure_command(command, home.with_suffix(".log"), environment)
        record.write_text(str(seconds), encoding="utf-8")
    return float(record.read_text(encoding="utf-8"))


def measure_command(command: Sequence[str], log: Path, environment: Mapping[str, str] | None = None) -> float:
    """Run a command with its output in `log`, and return the core-seconds of its whole process tree.

    The tree is sampled, because nobody waits for Ray's workers, so `getrusage` would miss their time.

    Raises:
        RuntimeError: the command failed.
    """
    seconds: dict[psutil.Process, float] = {}
    log.parent.mkdir(parents=True, exist_ok=True)
    with log.open("wb") as file:
        process = psutil.Popen(command, stdout=file, stderr=subprocess.STDOUT, env=environment)
        while process.poll() is None:
            with suppress(psutil.Error):
                for member in (process, *process.children(recursive=True)):
                    seconds[member] = sum(member.cpu_times()[:2])
            with suppress(psutil.TimeoutExpired):
                process.wait(0.3)
    if process.returncode:
        raise RuntimeError(f"the command failed: see {log}")
    return sum(seconds.values())


def read_catalogue(home: Path, asset: str) -> list[dict[str, Any]]:
    """Read the rows of an asset's catalogues for all drops, in a home that has built each drop once."""
    paths = sorted(home.glob(f"curated/{asset}/*/*/data/catalogue.parquet"))
    return [row for path in paths for row in pq.read_table(path).to_pylist()]
