"""The ledger of attempts: what kills its worker is found, and nothing else is blamed."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkdtemp

import pyarrow as pa
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.runtime.attempts import (
    DEATHS_OF_ONE,
    Attempts,
    Parts,
    Span,
    new_session,
    units_tried_again,
)


def table(records: list[int]) -> pa.Table:
    return pa.table({"record": pa.array(records, pa.int64())})


class DeadError(Exception):
    """Stands for the end of a worker's process."""


@dataclass
class Unit:
    """Records 0 to `size` - 1, processed by workers that some of them kill."""

    output: Output
    size: int
    poison: frozenset[int] = frozenset()
    given_up: set[int] = field(default_factory=set)
    done: list[int] = field(default_factory=list)
    """The records that workers processed, some of them several times."""

    def live(self, session: str, steps: int | None = None) -> list[int]:
        """One life of a worker, which is killed from outside after some records."""
        left = iter(range(steps)) if steps is not None else None

        def do(span: Span) -> pa.Table:
            return table([self._do(record, left) for record in range(span.start, span.end)])

        def give_up(span: Span) -> pa.Table:
            self.given_up.add(span.start)
            return table([])

        results = Attempts(self.output, "u", session).work(Span(0, self.size), self.parts(), do, give_up)
        return [record for result in results for record in result["record"].to_pylist()]

    def parts(self) -> Parts[pa.Table]:
        return Parts(self.output, "u", lambda made: made, lambda made: made)

    def _do(self, record: int, left: Iterator[int] | None) -> int:
        if record in self.poison or (left is not None and next(left, None) is None):
            raise DeadError
        self.done.append(record)
        return record

    def finish(self, session: str) -> tuple[list[int], int]:
        """Lives until one comes to the end: what it made, and how many died."""
        for deaths in range(1000):
            try:
                return self.live(session), deaths
            except DeadError:
                continue
        raise AssertionError("it goes on for ever")


@contextmanager
def unit(size: int, poison: frozenset[int] = frozenset()) -> Iterator[Unit]:
    folder = mkdtemp()
    try:
        yield Unit(Output(folder), size, poison)
    finally:
        shutil.rmtree(folder)


@pytest.mark.integration
@settings(max_examples=20)
@given(st.data())
def test_exactly_the_poisonous_records_are_given_up(data: st.DataObject) -> None:
    size = data.draw(st.integers(1, 40))
    poison = data.draw(st.frozensets(st.integers(0, size - 1), max_size=4))
    with unit(size, poison) as one:
        done, deaths = one.finish(new_session())
        assert done == [record for record in range(size) if record not in poison]
        assert one.given_up == poison
        depth = size.bit_length()
        assert deaths <= len(poison) * (2 * depth + DEATHS_OF_ONE)


@pytest.mark.integration
@settings(max_examples=40)
@given(st.integers(2, 40), st.lists(st.integers(1, 60), max_size=12))
def test_workers_killed_from_outside_blame_no_record(size: int, kills: list[int]) -> None:
    with unit(size) as one:
        session = new_session()
        for steps in kills:
            try:
                one.live(session, steps)
            except DeadError:
                continue
            break
        # Each life got on by a record at least, so none was killed on the same one three times.
        assert one.finish(session)[0] == list(range(size))
        assert not one.given_up


@given(st.integers(1, 12))
def test_deaths_of_a_session_do_not_count_in_the_next(sessions: int) -> None:
    with unit(1) as one:
        for _ in range(sessions):
            try:
                one.live(new_session(), 0)
            except DeadError:
                continue
        assert one.finish(new_session()) == ([0], 0)
        assert not one.given_up


def test_deaths_of_one_session_do_count() -> None:
    """The control of the test before: were sessions not told apart, its record would be given up."""
    with unit(1) as one:
        session = new_session()
        for _ in range(DEATHS_OF_ONE):
            try:
                one.live(session, 0)
            except DeadError:
                continue
        assert one.finish(session) == ([], 0)
        assert one.given_up == {0}


def test_finished_pieces_are_of_use_to_the_next_session() -> None:
    with unit(32, frozenset({12})) as one:
        session = new_session()
        for _ in range(4):
            try:
                one.live(session)
            except DeadError:
                continue
        assert Span(0, 2) in one.parts()
        one.poison, one.done = frozenset(), []
        assert one.finish(new_session()) == (list(range(32)), 0)
        assert one.done == list(range(12, 32))


def test_a_span_that_was_finished_is_not_split(tmp_path: Path) -> None:
    one = Unit(Output(str(tmp_path)), 64, frozenset({63}))
    session = new_session()
    for steps in (None, None, 1, None, None):  # the first of the pieces dies once, then it is finished
        with suppress(DeadError):
            one.live(session, steps)
    assert Span(0, 4) in one.parts()
    one.done = []
    with suppress(DeadError):
        one.live(session)
    assert 0 not in one.done


def test_deaths_while_loading_are_counted_until_something_else_begins(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    for deaths in range(3):
        attempts = Attempts(output, "u", "s")
        assert attempts.deaths_in_a_row("load") == deaths
        attempts.begin("load")
    attempts.begin(Span(0, 4))
    assert Attempts(output, "u", "s").deaths_in_a_row("load") == 0
    assert Attempts(output, "u", "other").deaths_in_a_row("load") == 0
    assert units_tried_again(output) == ["u"]


@pytest.mark.integration
def test_attempts_are_the_same_on_s3(s3_root: str) -> None:
    one = Unit(Output(f"{s3_root}/tokens/x"), 4, frozenset({2}))
    assert one.finish(new_session())[0] == [0, 1, 3]
    assert one.given_up == {2}
    assert units_tried_again(one.output) == ["u"]


def test_a_unit_that_went_well_was_not_tried_again(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    for name in ("a", "b"):
        attempts = Attempts(output, name, "s")
        attempts.begin("load")
        attempts.begin(Span(0, 4))
    assert units_tried_again(output) == []
