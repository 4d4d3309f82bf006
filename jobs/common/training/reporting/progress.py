"""Record a training's progress in a small file in its output, for anyone who can read the home.

The process that reports the training rewrites the file every few seconds. If the output is local, the process
also holds a lock on the folder, which the kernel releases however the process ends. A reader on another
machine, or a reader of a bucket, considers the process dead once the file has not been updated for a while.
"""

from __future__ import annotations

import fcntl
import math
import os
import re
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from pydantic import BaseModel, ValidationError

from nextscale import jobs
from nextscale.infra.errors import StoppedError, is_interrupt
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_json_format
from nextscale.infra.system.alive import SILENCE_SECONDS, machine_id
from nextscale.jobs.common.training.checkpoints.files import files_by_step, is_finished

FILE = "progress.json"
"""The name of the progress file in a training's output folder."""

_FORMAT = 1
_FINGERPRINT = re.compile("[0-9a-f]{16}")

WRITE_SECONDS = 5
"""The number of seconds between writes of the progress file."""

RECENT_STEPS = 50
"""The number of recent steps whose mean duration is used to estimate the remaining time."""


CURVES, _POINTS = ("loss", "loss/held_out"), 200
"""The metrics whose curves the progress file stores, and the maximum number of points per curve."""


class Progress(BaseModel):
    """The contents of a training's progress file."""

    format: int = _FORMAT
    machine: str
    time: float
    """The Unix time at which the file was written, or 0 once the training process has shut down cleanly."""
    step: int = 0
    """The number of completed steps."""
    steps: int | None = None
    """The total number of steps of the training, or None before the first step."""
    seconds: float | None = None
    """The mean duration of the recent steps, in seconds."""
    spent: float = 0
    """The total running time of the training in seconds, summed over all attempts."""
    commit: str | None = None
    """The git commit of the code that ran the latest attempt."""
    curves: dict[str, dict[int, float]] = {}
    """A subsampled curve (step to value) for each metric in `CURVES`. The latest value is always included."""
    spent_by_step: dict[int, float] = {}
    """The value of `spent` after some steps, subsampled like the curves. Stored metrics have no times."""
    tokens: float | None = None
    """The number of tokens in the latest step, if the training counts tokens."""
    failed: bool = False
    """Whether an error, such as divergence, has ended the latest attempt."""


@dataclass(frozen=True)
class Standing:
    """The status of an unfinished training: whether it is running, and how far it has got."""

    running: bool
    step: int
    """The number of completed steps. For a training that is not running, the step of its last checkpoint."""
    steps: int | None
    """The total number of steps of the training, if known."""
    seconds_left: float | None
    """The remaining time in seconds, estimated from the recent steps. None if the training is not running."""
    failed: bool = False
    """Whether an error has ended the training, as opposed to a request to stop or a kill."""

    @property
    def state(self) -> str:
        """The training's state: `running`, `stopped`, or `failed` after an error or without a checkpoint."""
        return "running" if self.running else "stopped" if self.step and not self.failed else "failed"


@contextmanager
def shown_progress(output: str) -> Iterator[Callable[..., None]]:
    """Keep a training's progress file up to date, and mark the training as running, until the block ends.

    Yields a function that takes the number of completed steps, the total number of steps, and the latest
    metrics. If the total is None, the function only adds the metrics to the curves.

    Training continues even if the file cannot be written, for example because the disk is full.
    """
    uri, machine = storage.join(output, FILE), machine_id()
    recent: deque[tuple[float, int]] = deque(maxlen=RECENT_STEPS + 1)
    before, over = read_progress(output), threading.Event()
    latest = Progress(machine=machine, time=0, spent_by_step=before.spent_by_step if before else {})
    began, commit = time.monotonic() - (before.spent if before else 0), _commit()

    curves: dict[str, dict[int, float]] = {}

    def tell(step: int, steps: int | None, figures: Mapping[str, float] = {}) -> None:
        nonlocal latest
        for name in figures.keys() & CURVES:
            curves[name] = _with_point(curves.get(name, {}), step, figures[name])
        if steps is None:
            return
        recent.append((time.monotonic(), step))
        (start, first), (now, last) = recent[0], recent[-1]
        seconds = (now - start) / (last - first) if last > first else None
        latest = Progress(
            machine=machine,
            time=0,
            step=step,
            steps=steps,
            seconds=seconds,
            curves=curves,
            spent_by_step=_with_point(latest.spent_by_step, step, round(now - began, 3)),
            tokens=figures.get("tokens"),
        )

    def write(now: float) -> None:
        with suppress(Exception):
            told = latest.model_copy(
                update={"time": now, "spent": time.monotonic() - began, "commit": commit}
            )
            storage.publish_bytes(uri, told.model_dump_json().encode())

    def keep_writing() -> None:
        while not over.wait(WRITE_SECONDS):
            write(time.time())

    thread = threading.Thread(target=keep_writing, name="progress", daemon=True)
    with _lock_folder(output):
        write(time.time())
        thread.start()
        try:
            yield tell
        except Exception as error:
            latest.failed = not (isinstance(error, StoppedError) or is_interrupt(error))
            raise
        finally:
            over.set()
            thread.join()
            write(0)


def _with_point(curve: Mapping[int, float], step: int, value: float) -> dict[int, float]:
    """Return the curve with a new last point, and with its earlier points thinned out to an even spacing."""
    kept: dict[int, float] = {}
    last = -math.inf
    for at, one in curve.items():
        if last + step / _POINTS <= at < step:
            kept[at], last = one, at
    return kept | {step: value}


def running_trainings(home: str) -> list[str]:
    """Return the output folders of all trainings that are running in a home, from any user and recipe."""
    begun = _find_outputs(storage.join(home, "checkpoints"))
    return [output for output in begun if (progress := read_progress(output)) and _is_alive(output, progress)]


def _find_outputs(folder: str, depth: int = 4) -> Iterator[str]:
    """Yield the folders with a progress file, at most `depth` levels below a folder.

    The web UI polls this function, so on a local disk it does not list the files of each training.
    """
    if storage.is_remote(folder):  # One listing is faster than a request for each folder.
        uris = (file.uri for file in storage.list_files(folder))
        yield from (uri.removesuffix(f"/{FILE}") for uri in uris if uri.endswith(f"/{FILE}"))
        return
    for inner in (storage.join(folder, name) for name in storage.list_folders(folder)):
        if storage.exists(storage.join(inner, FILE)):
            yield inner
        elif depth > 1 and not _FINGERPRINT.fullmatch(inner.rpartition("/")[2]):
            yield from _find_outputs(inner, depth - 1)


def read_standing(output: str) -> Standing | None:
    """Return the status of an unfinished training, or None if it never started."""
    progress = read_progress(output)
    if progress and _is_alive(output, progress):
        left = progress.seconds and progress.seconds * ((progress.steps or 0) - progress.step)
        return Standing(True, progress.step, progress.steps, left)
    step = _last_checkpoint(output)
    if progress is None:
        return Standing(False, step, None, None) if step else None
    return Standing(False, step, progress.steps, None, progress.failed)


def read_progress(output: str) -> Progress | None:
    """Read a training's progress file. Return None if the file is missing or invalid.

    Raises:
        UserError: a newer release wrote the file.
    """
    uri = storage.join(output, FILE)
    data = storage.find_bytes(uri) or b""
    require_json_format(data, _FORMAT, "the progress of this training", uri)
    try:
        return Progress.model_validate_json(data)
    except ValidationError:
        return None


def _commit() -> str | None:
    """Return the git commit of this code, with `-dirty` if files have changed, or None outside a clone."""
    root = Path(jobs.__file__).resolve().parents[1]
    command = ["git", "--git-dir=.git", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        return subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout.strip()
    except OSError, subprocess.CalledProcessError:
        return None


@contextmanager
def _lock_folder(output: str) -> Iterator[None]:
    """Hold a shared lock on the output folder, if the folder is local and its file system supports locks."""
    with ExitStack() as held:
        if not storage.is_remote(output):
            with suppress(OSError):
                os.makedirs(output, exist_ok=True)
                descriptor = os.open(output, os.O_RDONLY)
                held.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield


def _is_alive(output: str, progress: Progress) -> bool:
    """Return whether the process that wrote a training's progress file is still running."""
    if progress.time == 0:  # Without this, two readers who test the lock at once could see each other's.
        return False
    if progress.machine == machine_id() and not storage.is_remote(output):
        descriptor = os.open(output, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except OSError:
            pass  # the file system does not support locks
        else:
            return False
        finally:
            os.close(descriptor)
    return abs(time.time() - progress.time) < SILENCE_SECONDS


def _last_checkpoint(output: str) -> int:
    """Return the step of a run's newest complete checkpoint, or 0 if there is none."""
    newest_first = reversed(files_by_step(output).items())
    return next((step for step, names in newest_first if is_finished(output, step, names)), 0)
