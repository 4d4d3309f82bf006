"""Log each attempt at a unit of work before it begins, to isolate the records that crash their worker.

Ray restarts a dead worker and gives it the same unit again, however often it dies. So a unit is processed in
*spans*, which are ranges of its records. A span whose worker died repeatedly is split into smaller spans,
down to the single record responsible. That record is given up after it has caused a few deaths of its own.
The results of the other spans are kept. Repeated deaths that splitting cannot prevent, such as during model
loading, end the run.

    attempts/<unit>/<session>/<number>-<what>.json    published before work on <what> begins
    parts/<unit>/<first>-<last>.parquet               the result of a span, until the run is finished

A *session* is one run of the driver. Only attempts of the same session count as deaths: if the driver is
still there to hand out the unit again, then the worker died, and not the machine or the whole run. The
attempt log is stored next to the published files, but does not affect their content.
"""

from __future__ import annotations

import json
import os
import platform
import re
import secrets
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import takewhile
from typing import NoReturn, TypeVar

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.infra.reporter import Reporter

DEATHS_OF_MANY = 2
"""The number of worker crashes on a range of several records after which the range is split up."""

PIECES = 16
"""The number of pieces into which a range of records is split to find the record that crashes workers."""

DEATHS_OF_ONE = 3
"""The number of worker deaths on a single record after which the record is given up."""

DEATHS_OF_ALL = 10
"""The number of worker deaths after which the run fails, in a step that all records depend on."""

WORKER_DIED = "worker_died"
"""The catalogue's reason for a record that crashed every worker that tried it."""

UNEXPECTED = "unexpected_error"
"""The catalogue's reason for a record that raised an unexpected error."""

T = TypeVar("T")

_FOLDER = "attempts"
_PARTS = "parts"
_NAME = re.compile(r"(?P<number>\d+)-(?P<what>.+)\.json")
_SPAN = re.compile(r"(?P<start>\d+)-(?P<end>\d+)")


@dataclass(frozen=True)
class Span:
    """A range of a unit's records, from index `start` up to but not including `end`."""

    start: int
    end: int

    def __len__(self) -> int:
        return self.end - self.start

    def __str__(self) -> str:
        return f"{self.start:08d}-{self.end:08d}"


def new_session() -> str:
    """Return a unique name for a run of the driver."""
    return secrets.token_hex(8)


def die() -> NoReturn:
    """Exit this worker process at once, as if the kernel had killed it for lack of memory.

    Use this after an error that may not be the record's fault. A new worker then retries the record,
    eventually on its own.
    """
    os._exit(1)


def check_deaths(deaths: int, doing: str, where: str) -> None:
    """Fail the run if workers keep dying in a step that every record depends on, such as model loading.

    Raises:
        UserError: `deaths` has reached `DEATHS_OF_ALL`.
    """
    if deaths >= DEATHS_OF_ALL:
        what = f"{deaths} workers died while {doing}"
        raise UserError(what, where, "Use fewer workers, or a machine with more memory")


class Attempts:
    """The log of all attempts at one unit, including the attempts of workers that died."""

    def __init__(self, output: Output, unit: str, session: str) -> None:
        self._place = storage.join(output.uri, _FOLDER, unit)
        self._unit, self._session = unit, session
        begun = list(_iter_logged_attempts(self._place))
        self._begun = [what for one, what in begun if one == session]
        spans = (_SPAN.fullmatch(what) for _, what in begun)
        self._spans = [Span(int(found["start"]), int(found["end"])) for found in spans if found]

    def begin(self, what: Span | str) -> None:
        """Log that this worker is starting a span of records, or a named step that could crash it."""
        name = f"{len(self._begun):06d}-{what}.json"
        self._begun.append(str(what))
        about = json.dumps({"host": platform.node(), "process": os.getpid()}, sort_keys=True)
        storage.publish_bytes(storage.join(self._place, self._session, name), about.encode())

    def deaths_in_a_row(self, what: str) -> int:
        """Return how many workers in a row have just died in the unit's step `what`, such as model loading.

        Only attempts in the current run of the driver are counted.
        """
        return len(list(takewhile(lambda begun: begun == what, reversed(self._begun))))

    @property
    def died_before(self) -> bool:
        """Whether any attempt at the unit has been logged in the current run of the driver.

        Before this worker's first `begin`, this means that an earlier worker died on the unit.
        """
        return bool(self._begun)

    def work(
        self, whole: Span, parts: Parts[T], do: Callable[[Span], T], give_up: Callable[[Span], T]
    ) -> list[T]:
        """Process a unit's records in one call, or in smaller ranges (spans) if workers keep dying on them.

        Args:
            whole: the span of all the unit's records.
            parts: the store for the results of finished spans, including those of earlier attempts.
            do: the function that processes a span.
            give_up: the function that returns the result for a single record that no worker survived.

        Returns:
            The result of each span, in record order.

        Raises:
            UserError: workers kept dying while they joined the results.
        """
        split = len(whole) > 1 and self._is_split(whole)
        results: list[T] = []
        for span in self._split(whole, parts) if split else [whole]:
            made = parts.read(span)
            if made is None and len(span) == 1 and self._deaths(span) >= DEATHS_OF_ONE:
                # The result is not stored, because a later session may have more memory.
                made = give_up(span)
            elif made is None:
                self.begin(span)
                made = do(span)
                if split:
                    parts.publish(span, made)
            results.append(made)
        if split:
            check_deaths(self._begun.count("join"), "joining the results", self._unit)
            self.begin("join")
        return results

    def _split(self, span: Span, parts: Parts[T]) -> Iterator[Span]:
        """Yield up to `PIECES` near-equal pieces of a span, further splitting pieces that crash workers."""
        size = -(-len(span) // PIECES)
        for start in range(span.start, span.end, size):
            piece = Span(start, min(start + size, span.end))
            if len(piece) > 1 and piece not in parts and self._is_split(piece):
                yield from self._split(piece, parts)
            else:
                yield piece

    def _is_split(self, span: Span) -> bool:
        """Return whether a range of records must be processed in smaller pieces because workers died on it.

        A range stays split in later runs of the driver, so that they can reuse the results of its pieces.
        """
        return self._deaths(span) >= DEATHS_OF_MANY or any(
            span.start <= part.start and part.end <= span.end and len(part) < len(span)
            for part in self._spans
        )

    def _deaths(self, span: Span) -> int:
        """Return how often work on a range of records has begun in the current run of the driver.

        If the range is unfinished, this is the number of workers that died on it.
        """
        return self._begun.count(str(span))


class Parts[T]:
    """A store for a unit's partial results, with one Parquet table for each finished range of records."""

    def __init__(
        self,
        output: Output,
        unit: str,
        to_table: Callable[[T], pa.Table],
        from_table: Callable[[pa.Table], T],
    ) -> None:
        self._output, self._unit = output, unit
        self._to_table, self._from_table = to_table, from_table
        self._found = {file.uri for file in storage.list_files(storage.join(output.uri, _PARTS, unit))}

    def __contains__(self, span: Span) -> bool:
        return storage.join(self._output.uri, self._path(span)) in self._found

    def read(self, span: Span) -> T | None:
        """Return the stored result for a range of records, or None if that range is not finished."""
        if span not in self:
            return None
        return self._from_table(read_table(storage.join(self._output.uri, self._path(span))))

    def publish(self, span: Span, made: T) -> None:
        """Store the result for a finished range of records, so that a retry can reuse it."""
        self._output.publish_table(self._path(span), self._to_table(made))

    def _path(self, span: Span) -> str:
        return f"{_PARTS}/{self._unit}/{span}.parquet"


def close_attempts(output: Output, report: Reporter) -> int:
    """Remove a finished run's temporary span results, and log and return the number of retried units.

    The attempt log is removed too, unless a unit was retried.
    """
    storage.tidy(storage.join(output.uri, _PARTS))
    attempts = storage.join(output.uri, _FOLDER)
    again = len(units_tried_again(output))
    if again:
        report.log(f"units that were tried more than once: {again}; see {attempts}")
    else:
        storage.tidy(attempts)
    return again


def units_tried_again(output: Output) -> list[str]:
    """Return the names of the units that were retried, in this run or an earlier one.

    A unit was retried if work on the same range of records, or the same named step, began more than once.
    """
    begun = Counter(
        (folder.split("/")[0], what)
        for folder, what in _iter_logged_attempts(storage.join(output.uri, _FOLDER))
    )
    return sorted({unit for (unit, _), times in begun.items() if times > 1})


def _iter_logged_attempts(place: str) -> Iterator[tuple[str, str]]:
    """Yield the subfolder of each attempt logged under `place`, with the record range or step that it began.

    The attempts of one run of the driver are yielded in the order in which they began.
    """
    for file in storage.list_files(place):
        folder, _, name = file.uri[len(place) + 1 :].rpartition("/")
        if found := _NAME.fullmatch(name):
            yield folder, found["what"]
