"""Attempts at units of work, logged before they begin, to find records that kill their worker.

Ray restarts a dead worker and gives it the same unit again, however often it dies. So a unit is processed in
spans of records: a span whose worker died repeatedly is split into smaller ones, down to the single record
responsible, which is given up after a few deaths of its own. The results of other spans are kept. Deaths that
splitting cannot prevent, such as while a model is loaded, end the run if they go on.

    attempts/<unit>/<session>/<number>-<what>.json    published before work on <what> begins
    parts/<unit>/<first>-<last>.parquet               the result of a span, until the run is finished

A session is one run of the driver. Only attempts of the same session count as deaths: if the driver is still
there to hand out the unit again, it was the worker that died, not the machine or the whole run. Attempts are
history: they are stored next to the published files, and no published byte depends on them.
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
from typing import Generic, NoReturn, TypeVar

import pyarrow as pa

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import Output, read_table
from nextscale.infra.reporter import Reporter

DEATHS_OF_MANY = 2
"""Deaths after which a span of several records is split."""

PIECES = 16
"""Number of spans that a span is split into."""

DEATHS_OF_ONE = 3
"""Deaths after which one record is given up."""

DEATHS_OF_ALL = 10
"""Deaths after which the run ends, if what the workers were doing concerns every record."""

WORKER_DIED = "worker_died"
"""Reason for a record that killed every worker that tried it."""

UNEXPECTED = "unexpected_error"
"""Reason for a record that caused an unexpected error."""

T = TypeVar("T")

_FOLDER = "attempts"
_PARTS = "parts"
_NAME = re.compile(r"(?P<number>\d+)-(?P<what>.+)\.json")
_SPAN = re.compile(r"(?P<start>\d+)-(?P<end>\d+)")


@dataclass(frozen=True)
class Span:
    """Records `start` to `end` - 1 of a unit."""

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
    """End this worker abruptly, as the kernel does when memory runs out.

    For errors that may not be the record's fault: a new worker tries it again, eventually on its own.
    """
    os._exit(1)


def check_deaths(deaths: int, doing: str, where: str) -> None:
    """End the run if workers keep dying while doing something that every record depends on.

    Raises:
        UserError: they do.
    """
    if deaths >= DEATHS_OF_ALL:
        what = f"{deaths} workers died while {doing}"
        raise UserError(what, where, "Use fewer workers, or a machine with more memory")


class Attempts:
    """The attempts at one unit, including those of earlier workers."""

    def __init__(self, output: Output, unit: str, session: str) -> None:
        self._place = storage.join(output.uri, _FOLDER, unit)
        self._unit, self._session = unit, session
        begun = list(_logged(self._place))
        self._begun = [what for one, what in begun if one == session]
        spans = (_SPAN.fullmatch(what) for _, what in begun)
        self._spans = [Span(int(found["start"]), int(found["end"])) for found in spans if found]

    def begin(self, what: Span | str) -> None:
        """Record that work on a span, or on something else that can kill the worker, begins now."""
        name = f"{len(self._begun):06d}-{what}.json"
        self._begun.append(str(what))
        about = json.dumps({"host": platform.node(), "process": os.getpid()}, sort_keys=True)
        storage.publish_bytes(storage.join(self._place, self._session, name), about.encode())

    def deaths_in_a_row(self, what: str) -> int:
        """How many of this session's latest workers in a row began this and got no further."""
        return len(list(takewhile(lambda begun: begun == what, reversed(self._begun))))

    @property
    def died_before(self) -> bool:
        """Whether a worker of this session died on the unit."""
        return bool(self._begun)

    def work(
        self, whole: Span, parts: Parts[T], do: Callable[[Span], T], give_up: Callable[[Span], T]
    ) -> list[T]:
        """Process a unit's records, all at once, or span by span if earlier deaths split the unit.

        Args:
            whole: all records.
            parts: results of earlier attempts.
            do: processes a span.
            give_up: returns the result for a single record that no worker survived.

        Returns:
            The results, in order.

        Raises:
            UserError: worker after worker died while joining the results.
        """
        split = len(whole) > 1 and self._is_split(whole)
        results: list[T] = []
        for span in self._split(whole, parts) if split else [whole]:
            made = parts.read(span)
            if made is None and len(span) == 1 and self._deaths(span) >= DEATHS_OF_ONE:
                made = give_up(span)  # not stored: a later session may have more memory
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
        """Split a span into PIECES of about the same size, and those again in which workers died."""
        size = -(-len(span) // PIECES)
        for start in range(span.start, span.end, size):
            piece = Span(start, min(start + size, span.end))
            if len(piece) > 1 and piece not in parts and self._is_split(piece):
                yield from self._split(piece, parts)
            else:
                yield piece

    def _is_split(self, span: Span) -> bool:
        """Whether a span is split. It stays split in later sessions, so that they can reuse its parts."""
        return self._deaths(span) >= DEATHS_OF_MANY or any(
            span.start <= part.start and part.end <= span.end and len(part) < len(span)
            for part in self._spans
        )

    def _deaths(self, span: Span) -> int:
        """How often a worker of this session began an unfinished span."""
        return self._begun.count(str(span))


class Parts(Generic[T]):
    """Results of the finished spans of one unit, stored as tables."""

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
        """The result of a span, if it is finished."""
        if span not in self:
            return None
        return self._from_table(read_table(storage.join(self._output.uri, self._path(span))))

    def publish(self, span: Span, made: T) -> None:
        """Store the result of a span."""
        self._output.publish_table(self._path(span), self._to_table(made))

    def _path(self, span: Span) -> str:
        return f"{_PARTS}/{self._unit}/{span}.parquet"


def close_attempts(output: Output, report: Reporter) -> int:
    """Remove what a finished run no longer needs; log and return how many units were tried again."""
    storage.tidy(storage.join(output.uri, _PARTS))
    attempts = storage.join(output.uri, _FOLDER)
    again = len(units_tried_again(output))
    if again:
        report.log(f"units that were tried more than once: {again}; see {attempts}")
    else:
        storage.tidy(attempts)
    return again


def units_tried_again(output: Output) -> list[str]:
    """Units in which anything was begun more than once, over all sessions."""
    begun = Counter(
        (folder.split("/")[0], what) for folder, what in _logged(storage.join(output.uri, _FOLDER))
    )
    return sorted({unit for (unit, _), times in begun.items() if times > 1})


def _logged(place: str) -> Iterator[tuple[str, str]]:
    """Folder below `place` and subject of each attempt, in order within a session."""
    for file in storage.list_files(place):
        folder, _, name = file.uri[len(place) + 1 :].rpartition("/")
        if found := _NAME.fullmatch(name):
            yield folder, found["what"]
