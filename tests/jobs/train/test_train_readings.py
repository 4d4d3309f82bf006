"""A stage with `readings` gets its length from its data, and goes on where the previous stage ended."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from tests.jobs.support import KillAt, KilledError

from nextscale.assets.lineage.reads import Reading
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.pack.settings import Packing
from nextscale.jobs.train.loader import PackOrder
from nextscale.jobs.train.pack_shuffle import POSITIONS, find_first_position
from nextscale.jobs.train.readings import report_readings
from nextscale.jobs.train.run import run
from nextscale.jobs.train.settings import Stage

USAGE = {"shares": {"t2i": 0.9, "edit": 0.1}, "limited": ["edit"], "repeats": {"t2i": 1, "edit": 6}}
PACKS = {"packs": 100, "tokens": 6400, "usage": USAGE | {"mean_repeats": 2}}


def report(readings=(), **more):
    own = {"level": "x", "learning_rate": 1, "packing": Packing(max_tokens=64), "mixture": USAGE["shares"]}
    return report_readings(
        "sft", Stage(readings={"mean": 4, "max": 12} | dict(readings), **own, **more), PACKS
    )


@pytest.mark.parametrize(
    ("readings", "more", "steps", "reason"),
    [
        ({}, {}, 100, ""),
        ({"min_steps": 300}, {}, 300, "asks for 100, but stages.sft.readings.min_steps is 300"),
        ({"max_steps": 50}, {}, 50, "asks for 100, but stages.sft.readings.max_steps is 50"),
        ({"max_steps": 50}, {"steps": 75}, 75, ""),
        ({}, {"epochs": 1}, 50, ""),
    ],
)
def test_the_length_follows_the_data_between_its_bounds(readings, more, steps, reason):
    found = report(readings, **more)
    assert (found.steps, found.warnings) == (steps, [])
    assert found.times == pytest.approx({"t2i": steps / 50, "edit": 6 * steps / 50})
    assert found.lines[0].partition(". The data ")[2] == reason
    assert found.lines[1].startswith("edit gets only 10.0% of the tokens")


def test_explicit_steps_win_with_a_warning_about_the_family_that_they_overfit():
    (warning,) = report(steps=400).warnings
    assert warning.startswith("sft reads each edit record 48 times")
    assert warning.endswith("train for fewer steps")
    (warning,) = report({"rebalance": False}, steps=400).warnings
    assert warning.endswith("train for fewer steps or lower stages.sft.mixture.edit")


def test_a_limit_for_a_misspelt_family_is_refused():
    with pytest.raises(ValueError, match=r"readings\.max names 't2I'"):
        report({"max": {"t2I": 9}})


@given(st.integers(1, 12), st.integers(1, 5), st.integers(0, 12), st.integers(0, 40))
def test_lineage_agrees_with_the_loader_from_any_position(packs, packs_per_step, steps, first):
    order = PackOrder(packs, packs_per_step, 1, 7, first_position=first)
    read = [(step + 1, slot.pack) for step in range(steps) for slot in order.slots(step, 0)]
    reading = Reading(range(packs), packs_per_step, steps, 7, first_position=first)
    assert reading.list_read_packs() == sorted({pack for _, pack in read})
    for pack in range(packs):
        assert reading.find_steps([pack]) == [step for step, one in read if one == pack]
        assert reading.count_reads()[pack] == sum(one == pack for _, one in read)


def test_other_packs_begin_an_epoch_that_the_previous_stage_has_not_begun():
    previous = {POSITIONS: {"packs": 10, "first": 0, "end": 13}}
    assert [find_first_position(packs, previous) for packs in (10, 30)] == [13, 60]
    assert find_first_position(10, {"steps": 5}) == 0


def test_the_second_stage_reads_the_packs_that_the_first_has_not(make_spec):
    def train(name, previous=None, killed_at=None, **stage):
        spec = make_spec(name, previous, packs_per_step=1, **stage)
        if killed_at:
            with pytest.raises(KilledError):
                run(spec, KillAt(killed_at))
        run(spec, SilentReporter())
        # The seven packs have different lengths.
        return spec.output, read_table(f"{spec.output}/data/metrics.parquet")["tokens"].to_pylist()

    own = {"caption_dropout": 0, "steps": 0}
    first, early = train("first", readings={"mean": 3 / 7, "max": 1}, **own)
    _, late = train("second", first, killed_at=3, readings={"mean": 4 / 7, "max": 1}, **own)
    _, repeated = train("plain", first, caption_dropout=0, steps=7)
    assert (len(early), early + late) == (3, repeated)
    assert late != repeated[:4]
