"""Which pictures are held out, and the order of the others."""

from __future__ import annotations

from collections import Counter

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.jobs.tokenize.tokenizer.dataset import BatchOrder, Bucket, hold_out
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerShared
from nextscale.model.levels import Level
from nextscale.model.scales import ScaleSchedule

ids = st.lists(st.integers(0, 2**64 - 1), min_size=2, max_size=400, unique=True)


@given(ids)
def test_the_split_loses_and_doubles_nothing(sample_ids: list[int]) -> None:
    training, held_out = hold_out(sample_ids)
    assert sorted(training + held_out) == list(range(len(sample_ids)))
    assert len(training) >= len(held_out) >= min(16, len(sample_ids) // 2)


@given(ids)
def test_the_split_does_not_depend_on_the_order(sample_ids: list[int]) -> None:
    _, held_out = hold_out(sample_ids)
    shuffled = sample_ids[::-1]
    _, again = hold_out(shuffled)
    assert {sample_ids[i] for i in held_out} == {shuffled[i] for i in again}


def test_two_percent_are_held_out_within_bounds() -> None:
    assert [len(hold_out(range(n))[1]) for n in (10, 100, 5000, 100_000)] == [5, 16, 100, 256]


def bucket(numbers: range, batch_size: int, name: str = "0") -> Bucket:
    return Bucket(ScaleSchedule(name, ((1, 1),)), np.array(numbers), batch_size)


def in_a_row(sizes: list[int], batch_size: int) -> list[Bucket]:
    """Buckets of these sizes, with consecutive numbers."""
    starts = [sum(sizes[:i]) for i in range(len(sizes))]
    named = enumerate(zip(starts, sizes, strict=True))
    return [bucket(range(a, a + n), batch_size, str(name)) for name, (a, n) in named]


SIZES = st.lists(st.integers(1, 30), min_size=1, max_size=4)


@given(SIZES, st.integers(1, 8), st.integers(0, 99))
def test_an_epoch_has_every_picture_and_batches_of_one_bucket(
    sizes: list[int], batch_size: int, seed: int
) -> None:
    buckets = in_a_row(sizes, batch_size)
    order = BatchOrder(buckets, seed)
    steps = sum(-(-n // batch_size) for n in sizes)
    batches = [order.batch(step) for step in range(steps)]
    of = {bucket.schedule: set(bucket.numbers.tolist()) for bucket in buckets}
    assert all(len(batch.numbers) == batch_size for batch in batches)
    assert all(set(batch.numbers) <= of[batch.schedule] for batch in batches)
    seen = Counter(number for batch in batches for number in batch.numbers)
    assert seen.keys() == set(range(sum(sizes)))
    fresh = BatchOrder(buckets, seed)
    assert fresh.batch(steps - 1) == batches[-1]


@given(SIZES, st.integers(1, 8), st.integers(0, 99), st.integers(0, 2))
def test_the_order_is_the_one_that_trainings_started_with(
    sizes: list[int], batch_size: int, seed: int, epoch: int
) -> None:
    """Every batch of an epoch, written out; a training that is resumed must go on with the same pictures."""
    buckets = in_a_row(sizes, batch_size)
    rng = np.random.default_rng([seed, epoch])
    written = []
    for one in buckets:
        shuffled = rng.permutation(tuple(one.numbers.tolist()))
        for start in range(0, len(shuffled), batch_size):
            written.append([int(shuffled[i % len(shuffled)]) for i in range(start, start + batch_size)])
    expected = [written[i] for i in rng.permutation(len(written))]
    order, first = BatchOrder(buckets, seed), epoch * len(written)
    assert [order.batch(first + step).numbers for step in range(len(written))] == expected


def test_every_level_takes_the_same_number_of_steps_with_as_many_pixels() -> None:
    small, large = bucket(range(100), 8, "small"), bucket(range(100), 2, "large")
    order = BatchOrder([small, large], 0)
    batches = [order.batch(step) for step in range(2 * 13 * 40)]
    steps = Counter((batch.schedule.name, len(batch.numbers)) for batch in batches)
    assert steps == {("small", 8): 13 * 40, ("large", 2): 13 * 40}
    shown = {number for batch in batches if len(batch.numbers) == 2 for number in batch.numbers}
    assert shown == set(range(100))  # others in each epoch


LEVELS = [Level(schedule="table14", scales=scales) for scales in (12, 16, 18)]
NAMES = ["256", "512", "1024"]


@pytest.mark.parametrize("order", [(0, 1, 2), (2, 0, 1)])
def test_larger_pictures_come_in_smaller_batches(order: tuple[int, ...]) -> None:
    names, levels = ([of[place] for place in order] for of in (NAMES, LEVELS))
    tokenizer = TokenizerShared(preset="nextflow", level=names, batch_size=32, workers=2)
    sizes = dict(zip(names, tokenizer.batch_sizes(levels), strict=True))
    assert sizes == {"256": 32, "512": 8, "1024": 2}


@pytest.mark.parametrize(("batch_size", "workers"), [(16, 2), (8, 1), (40, 1)])
def test_batches_that_cannot_be_shared_are_refused(batch_size: int, workers: int) -> None:
    tokenizer = TokenizerShared(preset="nextflow", level=NAMES, batch_size=batch_size, workers=workers)
    with pytest.raises(ValueError, match=f"{batch_size} is not a multiple of {16 * workers}: .* '1024'"):
        tokenizer.batch_sizes(LEVELS)


def test_epochs_and_seeds_differ() -> None:
    buckets = [bucket(range(40), 4)]
    order = BatchOrder(buckets, 1)
    first, second = ([order.batch(e * 10 + s) for s in range(10)] for e in range(2))
    assert first != second
    assert first != [BatchOrder(buckets, 2).batch(s) for s in range(10)]
