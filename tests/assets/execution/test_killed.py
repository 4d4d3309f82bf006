"""A run that was killed ends in Dagster's records and frees what it held; one that lives goes on."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import dagster as dg
import pytest
import yaml
from tests.waiting import DEADLINE_SECONDS, child_process, wait_for_line

from nextscale.assets.execution.killed import end_killed_runs
from nextscale.infra.config.settings import prepare_dagster_home

SCRIPT = Path(__file__).with_name("endless_run.py")


@contextmanager
def start(folder: Path, starter: str) -> Iterator[subprocess.Popen[str]]:
    """A run in its step, made by a walk or as a server makes it."""
    command = [sys.executable, str(SCRIPT), str(folder), starter]
    with child_process(command, stdout=subprocess.PIPE, text=True) as process:
        assert wait_for_line(process.stdout, f"the run of the {starter} to reach its step") == "here\n"
        yield process


@pytest.mark.chaos
def test_killed_runs_end_and_free_their_slots(tmp_path: Path) -> None:
    folder = Path(prepare_dagster_home(str(tmp_path)))
    config = yaml.safe_load((folder / "dagster.yaml").read_text())
    config["concurrency"]["pools"] = {"granularity": "op", "default_limit": 2}  # each step holds a slot
    (folder / "dagster.yaml").write_text(yaml.safe_dump(config))
    with dg.DagsterInstance.from_config(str(folder)) as instance:
        slots = instance.event_log_storage.get_concurrency_info
        with start(folder, "walk") as walk:
            (first,) = instance.get_runs()
            with start(folder, "server") as served:
                assert end_killed_runs(instance) == [], "both live"
                assert slots("cores").active_slot_count == 2
                served.kill()
                served.wait(DEADLINE_SECONDS)
                (second,) = end_killed_runs(instance)
                assert second != first.run_id
                assert slots("cores").active_run_ids == {first.run_id}
            walk.kill()
        assert end_killed_runs(instance) == [first.run_id]
        assert slots("cores").active_slot_count == 0
        assert {run.status for run in instance.get_runs()} == {dg.DagsterRunStatus.FAILURE}
