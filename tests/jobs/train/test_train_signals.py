"""Signals to a training on two workers, in a process that starts its own Ray as a resumed run does."""

import os
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil
import pytest
from tests.jobs.train.test_train_watched import At
from tests.waiting import JOB_DEADLINE_SECONDS, child_process, wait_for_line

from nextscale.infra.errors import StoppedError
from nextscale.jobs.common.training.checkpoints.reading import finished_steps
from nextscale.jobs.common.training.launching.stopping import ask_to_stop
from nextscale.jobs.train.run import run

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("forked_python")]

TRAIN = """
import os, signal, sys
from nextscale.infra.job import JobSpec
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.system.processes import kill_descendants
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.train.settings import TrainSettings

class Printer(SilentReporter):
    def progress(self, done, total, unit):
        print("finished", done, flush=True)

    def log(self, message):
        print(message, flush=True)

signal.signal(signal.SIGTERM, signal.default_int_handler)  # like the command line and Dagster
spec = JobSpec[TrainSettings].model_validate_json(open(sys.argv[1]).read())
try:
    InProcessLauncher().run("nextscale.jobs.train.run:run", spec, Printer())
except KeyboardInterrupt:
    kill_descendants()
    os._exit(130)
"""

NEVER = 100_000
"""A number of steps that no test reaches, so that only a stop can write a checkpoint."""


@contextmanager
def start_training(spec):
    """Start the training in a process group of its own; yield the process and the first step it reports."""
    path = Path(f"{spec.output}-spec.json")
    path.write_text(spec.model_dump_json())
    command = [sys.executable, "-c", TRAIN, str(path)]
    options = {"stdout": subprocess.PIPE, "text": True, "start_new_session": True}
    with child_process(command, **options) as process:
        line = wait_for_line(process.stdout, "the first step", "finished ", seconds=JOB_DEADLINE_SECONDS)
        yield process, int(line.split()[1])


def wait_for_stop(process):
    """Wait until the training has ended with KeyboardInterrupt, and return the rest of its output."""
    output, _ = process.communicate(timeout=JOB_DEADLINE_SECONDS)
    assert process.returncode == 130, output
    return output


def test_a_resumed_training_continues_from_the_step_of_each_signal(make_spec):
    alone = make_spec("run", workers=1, steps=NEVER, checkpoint_every=NEVER)
    with pytest.raises(StoppedError):
        run(alone, At(2, lambda: ask_to_stop(alone.output)))
    spec = make_spec("run", workers=2, steps=NEVER, checkpoint_every=NEVER)
    stops = [
        lambda pid: os.kill(pid, signal.SIGTERM),
        lambda pid: os.killpg(pid, signal.SIGHUP),  # a closed terminal also signals Ray's processes
    ]
    reached = 2
    for stop in stops:
        with start_training(spec) as (process, first_step):
            assert first_step == reached + 1
            stop(process.pid)
            output = wait_for_stop(process)
        reached = finished_steps(spec.output)[-1]
        assert reached >= first_step
        assert output.endswith(f"stopped at step {reached:,}, on request\n")
        assert f"finished {reached + 1}\n" not in output


def test_sigterm_to_every_process_stops_the_training_without_a_restart(make_spec):
    """Slurm ends a job in this way. Ray's workers do not survive it."""
    spec = make_spec("run", workers=2, steps=NEVER, checkpoint_every=NEVER)
    with start_training(spec) as (process, _):
        for one in [parent := psutil.Process(process.pid), *parent.children(recursive=True)]:
            with suppress(psutil.NoSuchProcess):
                one.terminate()
        output = wait_for_stop(process)
    assert "training continues" not in output
    assert "ended before" in output or "on request" in output
