from __future__ import annotations

import pytest
from tests.jobs.short_of_memory import run_out_and_resume

from nextscale.jobs.tokenize.tokenizer.train import run


@pytest.mark.chaos
def test_a_tokenizer_that_ran_out_of_memory_continues_in_smaller_batches(make_spec):
    def train(report, **changes):
        run(make_spec("run", steps=4, **changes), report)

    assert run_out_and_resume(train) == ("tokenizer.micro_batch", 2)
