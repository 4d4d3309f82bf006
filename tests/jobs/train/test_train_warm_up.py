"""A default warm-up ends within its stage, and a longer one that the user sets is reported."""

import pytest
from tests.infra.launching.test_launch import Recorder
from tests.jobs.support import TINY_MODEL

from nextscale.jobs.train.run import run
from nextscale.jobs.train.trainer import learning_rate_of


@pytest.mark.parametrize(("steps", "peak_step"), [(1, 0), (6, 2), (39, 18), (40, 19), (1000, 19)])
def test_the_default_warm_up_takes_at_most_half_of_a_stage(make_spec, steps, peak_step):
    stage = make_spec("run", steps=steps, warmup_steps=None, decay=0).settings.stage
    assert [learning_rate_of(stage, step) for step in range(steps)].index(stage.learning_rate) == peak_step


@pytest.mark.parametrize("warmup_steps", [None, 2, 100])
def test_only_a_warm_up_that_outlasts_the_stage_is_reported(make_spec, warmup_steps):
    run(make_spec("run", model=TINY_MODEL, steps=2, warmup_steps=warmup_steps), report := Recorder())
    warnings = [call for call in report.calls if call[0] == "log" and "reaches only 2% of" in call[1]]
    assert len(warnings) == (warmup_steps == 100)
