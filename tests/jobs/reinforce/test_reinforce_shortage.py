from __future__ import annotations

from functools import partial

import pytest
from tests.jobs.short_of_memory import run_out_and_resume


@pytest.mark.chaos
def test_a_reinforcement_that_ran_out_of_memory_continues_in_smaller_batches(reinforce):
    assert run_out_and_resume(partial(reinforce, "out")) == ("reinforcement.pictures_per_batch", 2)
