"""A run's summary gives each family's held-out loss over all stages, and offers the model with the best."""

from dataclasses import replace
from pathlib import Path

import pytest
from tests.jobs.support import commit
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.stage_result import StageResult
from nextscale.infra.outputs.catalogue import Counts
from nextscale.jobs.train.held_out.by_document import DocumentLoss
from nextscale.jobs.train.held_out.by_family import Source
from nextscale.jobs.train.held_out.watch import HeldOutWatch
from nextscale.pipelines.api.build import RunResult
from nextscale.pipelines.cli.formatting.summary_held_out import (
    describe_learning,
    describe_rises,
    read_watched_stages,
)
from nextscale.pipelines.project import load_recipe

RECIPE = load_recipe(ALL_FAMILIES)
FIRST, SECOND = list(RECIPE.stages)[:2]


@pytest.fixture
def finish(tmp_path):
    """Finish two stages from a base, given the losses of `edit` at their steps 0, 1 and so on."""

    def finish(first, second, document="same"):
        outputs, start = [], Source(base="my-base")
        for stage, losses, name in ((FIRST, first, "same"), (SECOND, second, document)):
            folder = tmp_path / "checkpoints" / stage / "0123456789abcdef"
            watch = HeldOutWatch(str(folder), lambda _: None)
            for step, loss in enumerate(losses):
                source = Source.of_training(str(folder), [step]) if step else start
                watch.observe(step, source, [("edit", DocumentLoss(name, 0, 0, loss, 1, 0, 0))])
            commit(folder, f"training/{stage}", [], steps=len(losses) - 1)
            Path(folder, "model").mkdir()
            Path(folder, "model/config.json").touch()
            outputs.append(StageResult(f"training/{stage}", None, Counts(), 1, False, str(folder)))
            start = Source.of_training(str(folder))
        return RunResult(str(tmp_path), RECIPE, outputs, [], [])

    return finish


def list_rises(made):
    return list(describe_rises(made, read_watched_stages(made), "cat"))


@pytest.mark.parametrize(("document", "start"), [("same", "5.00"), ("other", "4.00")])
def test_the_start_is_that_of_the_first_stage_with_the_same_documents(finish, document, start):
    made = finish([5, 4], [4, 3], document)
    heading, line = describe_learning(read_watched_stages(made))
    assert (FIRST in heading, line) == (document == "same", f"  edit: {start} to 3.00 (1 held out)")
    assert list_rises(made) == []


def test_the_previous_stage_is_offered_if_the_start_was_best(finish):
    warning, offer = list_rises(made := finish([5, 3.31], [3.31, 5.59]))
    assert warning.startswith(f"warning: training/{SECOND}: the held-out loss of edit has risen from 3.31 ")
    assert f"generate cat --stage {FIRST} --home" in offer
    assert f"--model {FIRST}/01234567 --home" in list_rises(replace(made, is_experiment=True))[1]


def test_the_base_is_offered_if_no_later_stage_recovers(finish):
    _, offer = list_rises(finish([3, 5], [5, 4.9]))
    assert "generate cat --model my-base --home" in offer


@pytest.mark.parametrize("losses", [([3, 5, 3], [3, 3]), ([3, 5], [5, 3])])
def test_a_loss_that_has_recovered_is_no_warning(finish, losses):
    assert list_rises(finish(*losses)) == [f"the held-out loss of edit rose in {FIRST}, and has recovered"]


def test_a_checkpoint_that_is_gone_is_not_offered(finish):
    (warning,) = list_rises(finish([5, 4], [4, 3, 5]))
    assert warning.endswith("from 3.00 at step 1 to 5.00 at step 2")
