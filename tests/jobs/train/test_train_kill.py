"""A training on two workers that is killed or cancelled in the middle, then the same command."""

from __future__ import annotations

import signal
import subprocess
from pathlib import Path
from typing import Any

import pytest
from tests.forked_workers import descendants, warm_python
from tests.infra.launching.test_launch import Recorder, ray_jobs
from tests.jobs.support import TINY_MODEL
from tests.jobs.train.conftest import job
from tests.waiting import JOB_DEADLINE_SECONDS, child_process, wait_for_exit, wait_for_process, wait_until

from nextscale.infra.job import JobSpec
from nextscale.infra.launching.launch import RayJobsLauncher
from nextscale.infra.outputs.manifest import Manifest, read_manifest, read_table
from nextscale.jobs.common.training.reporting.publish import METRICS
from nextscale.jobs.train.settings import TrainSettings

Spec = JobSpec[TrainSettings]
TRAIN = "nextscale.jobs.train.run:run"
LAUNCH = f"""
import sys
from nextscale.infra.job import JobSpec
from nextscale.infra.launching.launch import RayJobsLauncher
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.train.settings import TrainSettings
spec = JobSpec[TrainSettings].model_validate_json(open(sys.argv[2]).read())
RayJobsLauncher(sys.argv[1]).run("{TRAIN}", spec, SilentReporter())
"""

__all__ = ["ray_jobs"]


def finish(spec: Spec) -> Manifest:
    with job(spec) as process:
        assert wait_for_process(process, "the training", seconds=JOB_DEADLINE_SECONDS) == 0
    return read_manifest(spec.output)


def wait_for_checkpoint(process: subprocess.Popen[bytes], spec: Spec, step: int) -> None:
    last = spec.settings.stage.workers - 1
    marker = Path(spec.output) / "checkpoints" / f"step-{step:08d}" / f"rank-{last:05d}.json"
    wait_until(marker.exists, f"the checkpoint of step {step}", seconds=JOB_DEADLINE_SECONDS, process=process)


@pytest.mark.chaos
@pytest.mark.parametrize("start", [None, "before@2+4"])
def test_sigkill_of_the_driver_and_the_same_command_give_the_same_bytes(
    make_spec: Any, start: str | None
) -> None:
    """Also where the stage started from the mean of two checkpoints."""
    stage: dict[str, Any] = {"steps": 40, "workers": 2, "checkpoint_every": 10, "model": TINY_MODEL}
    if start:
        before = make_spec("before", model=TINY_MODEL, steps=4)
        finish(before)
        stage |= {"start_from": start, "previous": before.output}
    whole, killed = make_spec("whole", **stage), make_spec("killed", **stage)
    expected = finish(whole)
    with job(killed) as process:
        wait_for_checkpoint(process, killed, 10)
        process.send_signal(signal.SIGKILL)
    assert not (Path(killed.output) / "manifest.parquet").exists()
    assert finish(killed) == expected
    for file in expected.files:
        contents = [(Path(spec.output) / file.path).read_bytes() for spec in (whole, killed)]
        assert contents[0] == contents[1], file.path


@pytest.mark.chaos
def test_a_compiled_training_resumes_to_the_same_bytes(make_spec: Any) -> None:
    """Although it compiles again, from a pack of another length."""
    model = TINY_MODEL.model_copy(update={"extra_inputs": ["prompt"]})
    stage: dict[str, Any] = {"steps": 100, "workers": 1, "checkpoint_every": 7, "model": model}
    whole, killed = (make_spec(name, compile=True, **stage) for name in ("whole", "killed"))
    expected = finish(whole)
    with job(killed) as process:
        wait_for_checkpoint(process, killed, 7)
        process.send_signal(signal.SIGKILL)
    assert not (Path(killed.output) / "manifest.parquet").exists()
    assert finish(killed) == expected
    finish(plain := make_spec("plain", **stage))
    compiled, eager = (read_table(f"{one.output}/{METRICS}")["loss"].to_pylist() for one in (whole, plain))
    assert compiled != eager
    assert compiled[:10] == pytest.approx(eager[:10], rel=1e-4)


@pytest.mark.chaos
def test_a_cancelled_job_of_a_cluster_ends_its_workers_and_goes_on(
    make_spec: Any, ray_jobs: str, tmp_path: Path
) -> None:
    stage = {"steps": 100, "workers": 2, "checkpoint_every": 10, "model": TINY_MODEL}
    whole, cancelled = make_spec("whole", **stage), make_spec("cancelled", **stage)
    expected = finish(whole)
    (tmp_path / "spec.json").write_text(cancelled.model_dump_json())
    command = [warm_python(), "-c", LAUNCH, ray_jobs, str(tmp_path / "spec.json")]
    with child_process(command, stderr=subprocess.DEVNULL) as launcher:
        wait_for_checkpoint(launcher, cancelled, 10)
        workers = descendants(named="ray::RayTrainWorker")  # of the cluster, too
        assert len(workers) == 2
        launcher.send_signal(signal.SIGINT)
        wait_for_process(launcher, "the interrupted launcher")
    wait_for_exit([worker.pid for worker in workers], "the workers of the cancelled job")
    assert not (Path(cancelled.output) / "manifest.parquet").exists()
    report = Recorder()
    assert RayJobsLauncher(ray_jobs).run(TRAIN, cancelled, report) == expected
    assert min(call[1] for call in report.calls if call[0] == "progress") > 10
