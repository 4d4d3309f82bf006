"""Samples follow the clock: early, at growing intervals, at a small cost, and without changing the model."""

import pytest
import torch
from tests.clocks import ManualClock
from tests.jobs.support import LEVEL
from tests.jobs.train.test_train_watched import At, files

from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.training.process_group import alone
from nextscale.jobs.common.training.reporting.run_files import sampled_steps, samples_at
from nextscale.jobs.evaluate import watched
from nextscale.jobs.evaluate.settings import Evaluation
from nextscale.jobs.train import sample_schedule
from nextscale.jobs.train.run import run
from nextscale.jobs.train.sample_schedule import TrainingSamples
from nextscale.jobs.train.settings import Previews


@pytest.fixture
def clock(monkeypatch):
    return ManualClock(monkeypatch, sample_schedule)


@pytest.fixture
def simulate(clock, tmp_path):
    """Pass through steps of a minute each, and return the steps with samples and the lines of the log."""

    def simulate(
        steps, cost=1, images=1, checkpoints=(), at_checkpoints=False, has_weights=True, is_new=False
    ):
        def sampler(_model):
            clock.now += cost
            return {str(number): b"png" for number in range(images)}

        lines = []
        with alone(lambda *_: None, lines.append) as world:
            samples = TrainingSamples(
                sampler, world, str(tmp_path), steps, at_checkpoints, has_weights, is_new
            )
            for step in range(1, steps + 1):
                clock.now += 60
                samples.after_step(step, torch.nn.Identity(), step in checkpoints)
        return sampled_steps(str(tmp_path)), lines

    return simulate


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({"steps": 125}, [3, 7, 15, 31, 61, 91, 121]),
        ({"steps": 125, "cost": 90}, [3, 53, 103]),
        ({"steps": 5}, [3]),
        ({"steps": 4, "checkpoints": [2, 4]}, []),
        ({"steps": 4, "checkpoints": [2, 4], "at_checkpoints": True}, [2, 4]),
        ({"steps": 4, "checkpoints": [4], "at_checkpoints": True, "is_new": True}, [1, 4]),
        ({"steps": 4, "checkpoints": [4], "is_new": True}, []),
        ({"steps": 125, "images": 0}, []),
    ],
)
def test_the_steps_with_samples_follow_the_clock_and_the_cost(simulate, settings, expected):
    assert simulate(**settings)[0] == expected


def test_sharded_weights_are_explained_once_and_only_in_a_long_stage(simulate):
    assert simulate(4, has_weights=False) == ([], [])
    steps, (line,) = simulate(125, has_weights=False)
    assert (steps, "zero_stage 3" in line) == ([], True)


@pytest.mark.integration
def test_a_long_stage_generates_real_samples_and_ends_with_the_same_bytes(make_spec, clock):
    class Slow(At):
        def progress(self, *_):
            clock.now += 60

    plain, long, report = make_spec("plain"), make_spec("long"), Slow()
    evaluation = Evaluation(prompts=["a ring"])
    previews = Previews(evaluation=evaluation, level=LEVEL, seed=0, captioned=[], at_checkpoints=False)
    settings = long.settings.model_copy(update={"previews": previews})
    run(plain, SilentReporter())
    watched.run(long.model_copy(update={"settings": settings}), report)
    assert report.lines == [f"samples of step 3: {long.output}/samples/step-00000003"]
    assert (sampled_steps(long.output), list(samples_at(long.output, 3))) == ([3], ["a ring"])
    assert files(long) == files(plain)
