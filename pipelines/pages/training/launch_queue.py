"""Keep the queue of the web UI's launches, and start them one after the other.

Dagster's run queue cannot do this. A launch consists of several Dagster runs with a recipe of its own,
and queued runs cannot be reordered.

The queue is a file next to Dagster's history, so it survives a restart. A request stays in the file until its
command has ended. If `nextscale up` is stopped meanwhile, the next `up` starts the command again, and the
training resumes from its last checkpoint.
"""

from __future__ import annotations

import logging
import signal
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress

from pydantic import BaseModel, ValidationError

from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.common.training.reporting.progress import running_trainings
from nextscale.pipelines.pages.common.running_command import RunningCommand
from nextscale.pipelines.pages.training.queue_entry import QueueEntry, prepare_command

FILE = "queue.json"

MAX_REQUESTS = 200
"""The maximum number of requests in the queue, including failed ones."""

_FORMAT = 3
_POLL_SECONDS = 1.0
_INTERRUPTED = (130, -signal.SIGINT, -signal.SIGTERM)
"""The exit codes of a command that a signal or a stop request has ended."""

_LOG = logging.getLogger(__name__)


class _Queue(BaseModel, extra="forbid"):
    format: int = _FORMAT
    home: str = ""
    """The home in which the requests were made. In a copy of the home, they do not start by themselves."""
    requests: list[QueueEntry]


def _is_made_good(entry: QueueEntry, succeeded: QueueEntry) -> bool:
    """Return whether an entry has failed, and a request that has since succeeded has done its work."""
    if entry.state != "failed" or entry.action != succeeded.action:
        return False
    is_everything = succeeded.action == "build" and not succeeded.target
    return is_everything or (entry.description, entry.name) == (succeeded.description, succeeded.name)


class LaunchQueue:
    """The thread-safe queue of a home's launches.

    Args:
        start: a function that starts `nextscale` with the given arguments.
        is_busy: a function that returns whether the web UI is running a command, also one that is not queued.
    """

    def __init__(self, home: str, start: Callable[..., RunningCommand], is_busy: Callable[[], bool]) -> None:
        self._home, self._start, self._is_busy = home, start, is_busy
        self._uri = storage.join(dagster_home(home), FILE)
        self._lock = threading.RLock()
        self._command: RunningCommand | None = None
        self._has_runs: Callable[[], bool] = lambda: False

    def read(self) -> list[QueueEntry]:
        """Return all requests, in the order in which they run.

        Raises:
            UserError: the queue's file is damaged, or a newer release wrote it.
        """
        return self._read_file().requests

    def read_or_empty(self) -> list[QueueEntry]:
        """Return all requests for display, or none if the file is damaged, which a notice reports."""
        with suppress(UserError):
            return self.read()
        return []

    def list_continued(self) -> list[str]:
        """Return the names of the models that a waiting or running request continues."""
        active = (one for one in self.read_or_empty() if one.state in ("waiting", "running"))
        return [one.target for one in active if one.action == "continue"]

    def submit(self, new: Sequence[QueueEntry], first: bool = False) -> None:
        """Add requests at the end of the queue or, with `first`, before all waiting requests.

        If nothing is running, the first request starts before this method returns.

        Raises:
            UserError: the queue is full, or a queued training has one of the new names.
        """
        with self._edit() as requests:
            if len(requests) + len(new) > MAX_REQUESTS:
                raise UserError(f"the queue is limited to {MAX_REQUESTS} requests", fix="Remove some first")
            self.require_unused_names([one.name for one in new])
            position = (
                sum(one.state in ("running", "stopping") for one in requests) if first else len(requests)
            )
            requests[position:position] = new
        self.advance()

    def require_unused_names(self, names: Sequence[str]) -> None:
        """Raise a `UserError` if a waiting or running request is going to give its model one of the names."""
        queued = {one.name for one in self.read() if one.state in ("waiting", "running")}
        if taken := next((name for name in names if name and name in queued), None):
            raise UserError(
                f"{taken!r} is already the name of a queued training", "name", "Choose another name"
            )

    def cancel(self, request_id: str) -> None:
        """Remove a request. A running request first writes a checkpoint and stops."""
        with self._edit() as requests:
            for request in [one for one in requests if one.id == request_id]:
                if request.state in ("running", "stopping") and self._command:
                    request.state = "stopping"
                    self._command.child.process.terminate()
                else:
                    requests.remove(request)

    def expect_stop(self) -> None:
        """Note that the user is stopping the running request, so that a restart does not resume it."""
        with self._edit() as requests:
            for request in (one for one in requests if one.state == "running"):
                request.state = "stopping"

    def move(self, request_id: str, offset: int) -> None:
        """Swap a waiting request with the waiting request before it (-1) or after it (1), if there is one."""
        with self._edit() as requests:
            waiting = [at for at, one in enumerate(requests) if one.state == "waiting"]
            for number, at in enumerate(waiting):
                if requests[at].id == request_id and 0 <= number + offset < len(waiting):
                    other = waiting[number + offset]
                    requests[at], requests[other] = requests[other], requests[at]
                    return

    def retry(self, request_id: str) -> None:
        """Let a failed or interrupted request wait for its turn again."""
        with self._edit() as requests:
            for request in requests:
                if request.id == request_id and request.state in ("failed", "interrupted"):
                    request.state, request.problem = "waiting", ""
        self.advance()

    def advance(self) -> None:
        """Record how the running request has ended, if it has, and start the next one if the home is idle."""
        with self._lock:
            if self._command and not self._command.child.is_running():
                self._record_end(self._command)
            states = {one.state for one in self.read()}
            # An interrupt may be the first sign that the server is shutting down, so it pauses the queue.
            if self._command or "waiting" not in states or "interrupted" in states:
                return
            if not (
                self._is_busy()
                or self._has_runs()
                or find_running_jobs(self._home)
                or running_trainings(self._home)
            ):
                self._start_next()

    @contextmanager
    def work(self, has_runs: Callable[[], bool] = lambda: False) -> Iterator[None]:
        """Work through the queue in a background thread until the block ends, interrupted requests first.

        `has_runs` returns whether Dagster is executing a run, which may be between two of its jobs.
        """
        self._has_runs = has_runs
        with suppress(UserError):  # The pages report a damaged file, and a read-only home runs nothing.
            self._recover()
        over = threading.Event()

        def keep_advancing() -> None:
            problem = ""
            while True:
                try:
                    self.advance()
                except Exception as error:  # The disk may be full, or the storage unreachable for a while.
                    if problem != (problem := one_line(error)):
                        _LOG.warning("the queue cannot advance: %s", problem)
                if over.wait(_POLL_SECONDS):
                    return

        thread = threading.Thread(target=keep_advancing, name="launch-queue", daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    def _recover(self) -> None:
        """Let the requests wait again that were running when the previous server ended."""
        is_copy = self._read_file().home != self._home
        with self._edit() as requests:
            requests[:] = [one for one in requests if one.state != "stopping"]
            for request in (one for one in requests if one.state != "failed"):
                request.state = "failed" if is_copy else "waiting"
                request.problem = (
                    "it was queued before the home was copied or moved. Retry it to run it here" * is_copy
                )

    def _start_next(self) -> None:
        with self._edit() as requests:
            request = next(one for one in requests if one.state == "waiting")
            try:
                self._command = self._start(*prepare_command(self._home, request))
            except Exception as error:  # One request that cannot start must not hold up the others.
                request.state, request.problem = "failed", str(error)
            else:
                request.state = "running"
                requests.sort(key=lambda one: one is not request)

    def _record_end(self, command: RunningCommand) -> None:
        status = command.read_status()
        with self._edit() as requests:
            for request in [one for one in requests if one.state in ("running", "stopping")]:
                if status.code == 0 or (request.state == "stopping" and status.code in _INTERRUPTED):
                    requests.remove(request)
                    if status.code == 0:
                        requests[:] = [one for one in requests if not _is_made_good(one, request)]
                elif status.code in _INTERRUPTED:
                    request.state, request.problem = (
                        "interrupted",
                        "The queue is paused until you retry or remove it.",
                    )
                else:
                    is_killed = status.code is not None and status.code < 0
                    request.state = "failed"
                    request.problem = command.child.how_ended() if is_killed else status.last_line
        self._command = None

    def _read_file(self) -> _Queue:
        if (data := storage.find_bytes(self._uri)) is None:
            return _Queue(requests=[])
        try:
            return _Queue.model_validate_json(require_json_format(data, _FORMAT, "the queue", self._uri))
        except ValidationError as error:
            what = f"not a queue of launches ({error.errors()[0]['msg']})"
            raise UserError(what, self._uri, "Remove the file, and launch them again") from error

    @contextmanager
    def _edit(self) -> Iterator[list[QueueEntry]]:
        """Yield the requests, and store them after the block if it has changed them."""
        with self._lock:
            queue = _Queue(home=self._home, requests=self.read())
            before = queue.model_dump_json(indent=1)
            yield queue.requests
            if (after := queue.model_dump_json(indent=1)) != before:
                storage.publish_bytes(self._uri, after.encode())
