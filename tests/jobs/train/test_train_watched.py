"""A training that is stopped, continued, sampled from, or diverges."""

import math
import signal
import threading
from pathlib import Path

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from tests.waiting import wait_until

from nextscale.infra.errors import StoppedError
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.training.checkpoints.reading import finished_steps
from nextscale.jobs.common.training.divergence import LossCeiling
from nextscale.jobs.common.training.launching.stopping import ask_to_stop
from nextscale.jobs.common.training.reporting.progress import read_progress
from nextscale.jobs.common.training.reporting.run_files import sampled_steps
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.run import run
from nextscale.jobs.train.settings import Stage
from nextscale.jobs.train.trainer import learning_rate_of


class At(SilentReporter):
    def __init__(self, step=None, act=None):
        self.step, self.act, self.steps, self.lines = step, act, [], []
        self.has_logged = threading.Event()

    def progress(self, done, _total, _unit):
        self.steps.append(done)
        if done == self.step:
            self.act()

    def log(self, message):
        self.lines.append(message)
        self.has_logged.set()


def files(spec):
    root = Path(spec.output)
    found = [file for part in ("model", "data", "checkpoints") for file in (root / part).rglob("*.*")]
    return {file.relative_to(root): file.read_bytes() for file in found}


@pytest.mark.integration
@pytest.mark.parametrize(
    "signals", [[], [signal.SIGINT], [signal.SIGTERM, signal.SIGTERM], [signal.SIGHUP, signal.SIGTERM]]
)
def test_a_stop_writes_a_checkpoint_and_leaves_no_trace_in_the_end(make_spec, signals):
    whole, stopped = (make_spec(name, checkpoint_every=4) for name in ("whole", "stopped"))
    run(whole, SilentReporter())

    def interrupt():
        for number in signals:
            signal.raise_signal(number)
        wait_until(report.has_logged.is_set, "the training to log the interrupt")

    report = At(5, interrupt if signals else lambda: ask_to_stop(stopped.output))
    with pytest.raises(KeyboardInterrupt if signals else StoppedError):
        run(stopped, report)
    assert finished_steps(stopped.output) == [4, 5]
    run(stopped, again := At())
    assert again.steps == [6]
    assert files(stopped) == files(whole)
    assert list(read_progress(stopped.output).curves["loss"]) == [1, 2, 3, 4, 5, 6]


def test_a_handler_that_a_library_installs_during_the_training_is_replaced(make_spec):
    spec, received, before = make_spec("run", checkpoint_every=4), [], signal.getsignal(signal.SIGTERM)

    class Intruder(At):
        def progress(self, done, total, unit):
            if done == 1:
                signal.signal(signal.SIGTERM, lambda number, _: received.append(number))
            super().progress(done, total, unit)

    def terminate():
        signal.raise_signal(signal.SIGTERM)
        assert not received
        wait_until(report.has_logged.is_set, "the training to log the signal")

    with pytest.raises(KeyboardInterrupt):
        run(spec, report := Intruder(2, terminate))
    assert (finished_steps(spec.output), signal.getsignal(signal.SIGTERM)) == ([2], before)


def test_a_signal_that_the_process_ignores_stops_nothing(make_spec):
    before = signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as under `nohup`
    try:
        run(make_spec("run"), report := At(2, lambda: signal.raise_signal(signal.SIGHUP)))
    finally:
        signal.signal(signal.SIGHUP, before)
    assert report.steps == [1, 2, 3, 4, 5, 6]


def test_a_second_interrupt_does_not_wait(make_spec):
    spec = make_spec("run", checkpoint_every=4)
    with pytest.raises(KeyboardInterrupt):
        run(spec, At(2, lambda: [signal.raise_signal(signal.SIGINT) for _ in range(2)]))
    assert finished_steps(spec.output) == []


def test_a_stop_request_that_fails_after_the_second_interrupt_sends_no_third(make_spec, monkeypatch):
    ended, threads, sent, send = threading.Event(), [], [], signal.raise_signal

    def fail_late(_output):
        threads.append(threading.current_thread())
        wait_until(ended.is_set, "the training to end")
        raise OSError("the folder is gone")

    monkeypatch.setattr("nextscale.jobs.common.training.launching.stopping.ask_to_stop", fail_late)
    monkeypatch.setattr(signal, "raise_signal", sent.append)
    with pytest.raises(KeyboardInterrupt):
        run(make_spec("run"), At(2, lambda: [send(signal.SIGINT) for _ in range(2)]))
    ended.set()
    wait_until(lambda: threads and not threads[0].is_alive(), "the request to fail")
    assert sent == []


@pytest.mark.usefixtures("ray_session")
@pytest.mark.chaos
def test_two_workers_sample_and_stop_together(make_spec):
    spec = make_spec("run", workers=2, steps=5000, checkpoint_every=2)
    with pytest.raises(StoppedError, match="on request") as raised:
        run(spec, At(3, lambda: ask_to_stop(spec.output)), lambda _: {"a prompt": b"png"})
    assert f"at step {finished_steps(spec.output)[-1]:,}," in str(raised.value)
    assert sampled_steps(spec.output)[0] == 2


@pytest.mark.integration
def test_a_sampler_that_fails_or_draws_random_numbers_changes_nothing(make_spec):
    calls = []

    def sampler(model):
        calls.append((model.training, torch.rand(1)))
        if len(calls) == 2:
            raise MemoryError("no room")
        return {"a prompt": b"png"}

    plain, sampled, report = make_spec("plain"), make_spec("sampled"), At()
    run(plain, SilentReporter())
    run(sampled, report, sampler)
    assert files(sampled) == files(plain)
    assert (sampled_steps(sampled.output), [training for training, _ in calls]) == ([1], [False, False])
    assert report.lines == ["sampling has stopped (no room); training continues"]


@given(st.integers(1, 60), st.integers(1, 60), st.integers(0, 30), st.floats(0, 1))
def test_added_steps_change_no_earlier_rate(steps, more, warmup, decay):
    common = {"level": "", "learning_rate": 1, "warmup_steps": warmup, "decay": decay}
    short = Stage(steps=steps, packing=Packing(max_tokens=64), **common)
    longer = short.model_copy(update={"steps": steps + more, "restarts": [steps]})
    rates = [learning_rate_of(longer, step) for step in range(steps + more)]
    assert rates[:steps] == [learning_rate_of(short, step) for step in range(steps)]
    assert min(rates) > 0
    assert max(rates[steps:]) == pytest.approx(1)


@pytest.mark.integration
def test_the_last_checkpoint_before_the_decay_stays_for_a_longer_training(make_spec):
    short = make_spec("run", steps=10, decay=0.5)
    run(short, SilentReporter())
    longer = make_spec("run", steps=14, decay=0.5)
    run(longer.model_copy(update={"output": f"{longer.output}-longer"}), report := At())
    assert report.steps[0] == 5


@pytest.mark.parametrize(
    ("losses", "at"),
    [
        ([3] * 5 + [77] * 20, 15),
        ([3] * 5 + [8.5] * 20, 15),
        ([3] * 5 + [77] * 3, 8),
        ([6] + [0.5] * 120 + [5] * 20, 131),  # a collapse that is still better than guessing
        ([3] * 5 + [77] * 9 + [3] * 5, None),
        ([12] * 20, None),  # a model that is new to its data
        ([0.1] * 120 + [1.5] * 20, None),  # a warm restart
    ],
)
def test_a_loss_that_climbs_and_stays_is_a_divergence(losses, at):
    ceiling, rows = LossCeiling(round(math.exp(7.2))), [{"loss": one} for one in losses]
    broken = (done for done in range(1, len(rows) + 1) if ceiling.broken(rows[:done], len(rows)))
    assert next(broken, None) == at
