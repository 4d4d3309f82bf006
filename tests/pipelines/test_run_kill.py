"""SIGKILL in the middle of a whole run, then the same command: the same bytes as without the kill."""

from __future__ import annotations

import hashlib
import json
import re
import signal
import subprocess
from contextlib import AbstractContextManager, suppress
from pathlib import Path

import pytest
from tests.forked_workers import kill_group, warm_python
from tests.waiting import DEADLINE_SECONDS, JOB_DEADLINE_SECONDS, child_process, wait_until

RECIPE = Path(__file__).parent / "cli" / "tiny.yaml"
STEPS = 20
LONGER = (
    "sources.t2i.shard_records=10",
    "tokenizer.checkpoint_every=5",
    f"tokenizer.semantic.steps={STEPS}",
    "tokenizer.semantic.checkpoint_every=5",
    f"tokenizer.pixel.steps={STEPS}",
    f"tokenizer.joint.steps={STEPS}",
    f"tokenizer.decoder.steps={STEPS}",
    "stages.pretrain_256.workers=2",
    "stages.pretrain_256.zero_stage=2",
    "stages.pretrain_256.packs_per_step=2",
    f"stages.pretrain_256.steps={STEPS}",
    "stages.pretrain_256.checkpoint_every=5",
)
"""Trainings long enough to be killed between two checkpoints; the last one runs on two workers."""
AREAS = ("curated", "tokens", "packs", "checkpoints", "evals")

KILLED = {
    "t2i/scored": "curated/t2i/scored",
    "tokenizer/semantic": "checkpoints/tokenizer/semantic",
    "tokenizer/pixel": "checkpoints/tokenizer/pixel",
    "tokenizer/joint": "checkpoints/tokenizer/joint",
    "tokenizer/decoder": "checkpoints/tokenizer/decoder",
    "evaluation/tokenizer": "evals/tokenizer",
    "tokens/t2i": "tokens/t2i",
    "packs/alignment": "packs/alignment",
    "training/pretrain_256": "checkpoints/pretrain_256",
}
"""The stages in which a run is killed, in their order, and their folders."""

NEVER_FINISHING = """
import sys, threading
from nextscale.infra.outputs.manifest import Output
from nextscale.pipelines.api.views import lines
from nextscale.pipelines.cli.main import main

lines.SECONDS_BETWEEN_LINES = 0
held, commit = sys.argv.pop(1), Output.commit
Output.commit = lambda self, made: threading.Event().wait() if made.asset == held else commit(self, made)
sys.exit(main())
"""
"""`nextscale`, but it tells every step, and one stage waits before its manifest: no kill comes too late."""

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("forked_python")]


def start(home: Path, held: str = "") -> AbstractContextManager[subprocess.Popen[str]]:
    command = [warm_python(), "-c", NEVER_FINISHING, held, "run", f"--recipe={RECIPE}", f"--home={home}"]
    return child_process(
        [*command, *(f"--set={setting}" for setting in LONGER)],
        stop_signal=signal.SIGTERM,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.PIPE,
        text=True,
        start_new_session=True,  # the kill takes the workers along, as a lost machine does
    )


def finish(home: Path) -> str:
    """Run to the end; what was told on the way."""
    with start(home) as run:
        _, told = run.communicate(timeout=JOB_DEADLINE_SECONDS)
    assert run.returncode == 0, told
    return told


def kill_in(home: Path, asset: str) -> str:
    """Kill a run once a stage has a checkpoint or a finished unit; what was told on the way."""
    folder = home / KILLED[asset]
    with start(home, asset) as run:
        try:
            wait_until(
                lambda: finished_checkpoints(folder) or any(folder.rglob("units/*.json")),
                f"a checkpoint or a finished unit of {asset}",
                seconds=JOB_DEADLINE_SECONDS,
                process=run,
            )
        finally:
            kill_group(run)
            _, told = run.communicate(timeout=DEADLINE_SECONDS)
            print(told)  # pytest shows it if the test fails
    assert not any(folder.rglob("manifest.parquet"))
    return told


def published(home: Path) -> dict[str, str]:
    """Digest of every file that a finished stage's manifest stands for, by path."""
    files = [path for area in AREAS for path in sorted((home / area).rglob("*")) if path.is_file()]
    kept = [
        path for path in files if path.parent.name in ("data", "model") or path.name == "manifest.parquet"
    ]
    return {str(path.relative_to(home)): hashlib.sha256(path.read_bytes()).hexdigest() for path in kept}


@pytest.fixture(scope="module")
def undisturbed(tmp_path_factory: pytest.TempPathFactory) -> dict[str, str]:
    home = tmp_path_factory.mktemp("undisturbed")
    finish(home)
    return published(home)


@pytest.mark.core
def test_a_run_that_is_killed_in_stage_after_stage_resumes_to_the_same_bytes(
    undisturbed: dict[str, str], tmp_path: Path
) -> None:
    told, steps, receipts = [], {}, {}
    for asset, folder in KILLED.items():
        told.append(kill_in(tmp_path, asset))
        steps[asset] = max(finished_checkpoints(tmp_path / folder), default=0)
        receipts |= {path: path.stat().st_mtime_ns for path in (tmp_path / folder).rglob("units/*.json")}
    told.append(finish(tmp_path))
    assert published(tmp_path) == undisturbed
    assert receipts == {path: path.stat().st_mtime_ns for path in receipts}, "a unit was repeated"
    for (asset, step), afterwards in zip(steps.items(), told[1:], strict=True):
        seen = [int(one) for one in re.findall(rf"{asset}: (\d+)/{STEPS} steps", afterwards)]
        assert step in (0, STEPS) or min(seen) > step, f"{asset} did not go on from step {step}"
    assert any(0 < step < STEPS for step in steps.values())


def finished_checkpoints(training: Path) -> list[int]:
    """Steps that a training could go on from."""
    found = []
    for first in training.glob("*/checkpoints/step-*/rank-00000.json"):
        with suppress(FileNotFoundError):  # a newer one has just replaced it
            if len(list(first.parent.glob("rank-*.json"))) == json.loads(first.read_bytes())["processes"]:
                found.append(int(first.parent.name.removeprefix("step-")))
    return found


def test_two_runs_at_once_make_everything_once(undisturbed: dict[str, str], tmp_path: Path) -> None:
    with start(tmp_path) as first, start(tmp_path) as second:
        told = [run.communicate(timeout=JOB_DEADLINE_SECONDS)[1] for run in (first, second)]
    assert [first.returncode, second.returncode] == [0, 0], told
    assert any("another process is building this output" in said for said in told)
    assert published(tmp_path) == undisturbed
