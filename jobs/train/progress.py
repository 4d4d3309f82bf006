"""How far a training is: a small file beside its checkpoints, for everyone who can read its home.

The process that reports the training rewrites it every few seconds. If the output is local, it also holds a
lock on the folder, which the kernel releases when the process ends, however it ends. Seen from another
machine, or in a bucket, a process counts as dead when the file has grown old.
"""

from __future__ import annotations

import fcntl
import math
import os
import subprocess
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from pydantic import BaseModel, ValidationError

from nextscale.infra import storage
from nextscale.infra.alive import SILENCE_SECONDS, machine_id
from nextscale.infra.formats import require_json_format
from nextscale.jobs.train.checkpoint_files import files_by_step, is_finished

FILE = "progress.json"
"""Below the output of a training."""

_FORMAT = 1

WRITE_SECONDS = 5
"""Interval between two versions of the file."""

RECENT_STEPS = 50
"""Steps whose mean time tells how long the others will take."""


CURVES, _POINTS = ("loss", "loss/held_out"), 200
"""The measurements that the file has a curve of, and how many points that has at most."""


class Progress(BaseModel):
    """The content of the file."""

    format: int = _FORMAT
    machine: str
    time: float
    """When it was written; 0 when the training has ended in order."""
    step: int = 0
    """Steps done."""
    steps: int | None = None
    """Of the whole training; null before the first one."""
    seconds: float | None = None
    """Mean time of the latest steps."""
    spent: float = 0
    """Seconds of all its runs so far."""
    commit: str | None = None
    """Of the code of its latest run."""
    curves: dict[str, dict[int, float]] = {}
    """Some values of each of `CURVES` by step, always with the latest."""


@dataclass(frozen=True)
class Standing:
    """Where a training that has not finished stands."""

    running: bool
    step: int
    """Steps done; if it does not run, those of its last checkpoint, from which it continues."""
    steps: int | None
    """Of the whole training, if known."""
    seconds_left: float | None
    """As the latest steps suggest, if it runs."""


@contextmanager
def shown_progress(output: str) -> Iterator[Callable[..., None]]:
    """Show that a training runs, until the end of the block.

    Yields a function for the steps done, all steps, and the last one's measurements. Without the second, it
    only adds to the curves.
    A training goes on if the file cannot be written, for example because the disk is full.
    """
    uri, machine = storage.join(output, FILE), machine_id()
    recent: deque[tuple[float, int]] = deque(maxlen=RECENT_STEPS + 1)
    latest, over = Progress(machine=machine, time=0), threading.Event()
    before = read_progress(output)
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
        latest = Progress(machine=machine, time=0, step=step, steps=steps, seconds=seconds, curves=curves)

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
    with _locked(output):
        write(time.time())
        thread.start()
        try:
            yield tell
        finally:
            over.set()
            thread.join()
            write(0)


def _with_point(curve: Mapping[int, float], step: int, value: float) -> dict[int, float]:
    """A curve that ends with a point; of those before it, some that are evenly spread stay."""
    kept: dict[int, float] = {}
    last = -math.inf
    for at, one in curve.items():
        if last + step / _POINTS <= at < step:
            kept[at], last = one, at
    return kept | {step: value}


def running_trainings(home: str) -> list[str]:
    """The output folders of all that run in a home, whoever started them with whichever recipe."""
    files = storage.list_files(storage.join(home, "checkpoints"))
    begun = (file.uri.removesuffix(f"/{FILE}") for file in files if file.uri.endswith(f"/{FILE}"))
    return [output for output in begun if (progress := read_progress(output)) and _lives(output, progress)]


def read_standing(output: str) -> Standing | None:
    """Where an unfinished training stands; None if it never began."""
    progress = read_progress(output)
    if progress and _lives(output, progress):
        left = progress.seconds and progress.seconds * ((progress.steps or 0) - progress.step)
        return Standing(True, progress.step, progress.steps, left)
    step = _last_checkpoint(output)
    return Standing(False, step, progress.steps if progress else None, None) if progress or step else None


def read_progress(output: str) -> Progress | None:
    """What a training last wrote about itself; None if there is nothing readable.

    Raises:
        UserError: a newer release wrote it.
    """
    uri = storage.join(output, FILE)
    data = storage.find_bytes(uri) or b""
    require_json_format(data, _FORMAT, "the progress of this training", uri)
    try:
        return Progress.model_validate_json(data)
    except ValidationError:
        return None


def _commit() -> str | None:
    """The commit of this code, marked if files differ from it; None unless it runs from a clone."""
    root = Path(__file__).resolve().parents[2]
    command = ["git", "--git-dir=.git", "describe", "--always", "--dirty", "--abbrev=12", "--exclude=*"]
    try:
        return subprocess.run(command, cwd=root, capture_output=True, text=True, check=True).stdout.strip()
    except (OSError, subprocess.CalledProcessError):
        return None


@contextmanager
def _locked(output: str) -> Iterator[None]:
    """Hold a lock on a local folder, if its file system has locks."""
    with ExitStack() as held:
        if not storage.is_remote(output):
            with suppress(OSError):
                os.makedirs(output, exist_ok=True)
                descriptor = os.open(output, os.O_RDONLY)
                held.callback(os.close, descriptor)
                fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield


def _lives(output: str, progress: Progress) -> bool:
    """Whether the process that wrote the file still runs."""
    if progress.machine == machine_id() and not storage.is_remote(output):
        descriptor = os.open(output, os.O_RDONLY)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        except OSError:
            pass  # a file system without locks
        else:
            return False
        finally:
            os.close(descriptor)
    return abs(time.time() - progress.time) < SILENCE_SECONDS


def _last_checkpoint(output: str) -> int:
    """The step of the newest checkpoint that all processes have finished; 0 if there is none."""
    newest_first = reversed(files_by_step(output).items())
    return next((step for step, names in newest_first if is_finished(output, step, names)), 0)
