"""Run a plug-in in a separate process, and turn its failures into errors that point at the user's code.

The separate process has four benefits. Code that hangs can be stopped. A crash leaves the worker alive. Two
plug-in files with the same name never collide. A worker that outlives a run reads an edited file again.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
import tempfile
import time
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from multiprocessing.connection import Pipe
from pathlib import Path
from typing import Any, Self, TypeVar

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError, oom_kills
from nextscale.infra.plugins.archive import prepare_import_root
from nextscale.infra.plugins.child import Frames, Problem
from nextscale.infra.plugins.settings import Plugin
from nextscale.infra.plugins.source import TARGET_ALIASES, split_target
from nextscale.infra.system.processes import Child

V = TypeVar("V")

MIN_LOADING_SECONDS = 30.0
"""The minimum timeout in seconds for loading a plug-in.

A short `timeout` is meant for calls, but importing torch on a busy machine takes longer.
"""

MAX_TIMEOUTS = 5
"""The number of plug-in calls on a single input that may time out before the job fails.

The limit applies only until the plug-in's first successful call.
"""

MAX_CRASHES = 32
"""The number of calls on a single input that may crash the plug-in's process before the job fails.

Like `MAX_TIMEOUTS`, this limit applies only until the plug-in's first successful call. Until then, repeated
failures suggest a fault in the plug-in rather than in the inputs, and each failure costs a new process.
"""

_START = (
    "import sys; sys.path[:] = sys.argv[3:]; fds = map(int, sys.argv[1:3]); del sys.argv[1:];"
    "from nextscale.infra.plugins.child import serve; serve(*fds)"
)
_FRAME = re.compile(r'File "(.+)", line (\d+)')
_ADDRESS = re.compile(r" at 0x[0-9a-f]+")


class PluginError(UserError):
    """A failure of a plug-in. `where` is the file and line in the user's code."""

    detail: str = ""
    """The error message to store in the catalogue, the table that says why a record was not kept.

    It has no folders or memory addresses, as in `mine.py:7: ValueError: too dark`.
    """
    cause: str = "raised"
    """The kind of failure: `raised`, `misshapen` (wrong number of values), `hung`, `died` or `memory`."""
    is_declined: bool = False
    """Whether the plug-in returned None or NaN in place of a number, rather than failed."""
    refusal: tuple[str, str, str] | None = None
    """The message, location and advice of the `UserError` that the plug-in raised; None for other failures.
    """


class Host:
    """A handle to a plug-in that runs in a child process, with methods to call the plug-in.

    Use it in a `with` block, or keep it for the life of an actor. Only one thread may use it at a time. After
    a hang or a crash, the next call loads the plug-in again.

    Arguments and results are pickled. The argument `check` is a function that validates each returned value
    inside the plug-in's process. It must come from a module that is quick to import, such as `return_values`.
    The argument `method` names a method of a plug-in class to call instead of the object itself.

    Raises:
        PluginError: the plug-in cannot be loaded. Any call can raise this too, because it may reload.
    """

    def __init__(self, plugin: Plugin, *, only_imports: bool = False) -> None:
        """Start the child process and load the plug-in.

        With `only_imports`, the options are checked but a class is not instantiated, so the plug-in cannot be
        called.
        """
        self._plugin, self._only_imports = plugin, only_imports
        self._spare = Path(tempfile.mkdtemp(prefix="nextscale-plugin-"))
        self._tidy = weakref.finalize(self, shutil.rmtree, self._spare, ignore_errors=True)
        self._root: Path | None = None
        self._definition: Frames = ()
        self._process: _Process | None = None
        self._in_vain: list[str] | None = []
        """The kind of failure, such as `hung` or `died`, of each failed plug-in call on a single input.

        It is None once any call has succeeded.
        """
        self._fitting: int | None = None
        """The reduced batch size after a GPU ran out of memory, or None if that has not happened."""
        self._load()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End the plug-in's process and any processes that it started, and delete its temporary folder."""
        self._stop()
        self._tidy()

    def has(self, method: str) -> bool:
        """Return whether the plug-in object has a method with this name."""
        return bool(self._ask("has", method))

    def parameters(self, method: str | None = None) -> list[str]:
        """Return the parameter names of the plug-in, or of its `method`, that are not set by its options.

        Callers use this to pass optional inputs only to a plug-in that declares them.
        """
        return list(self._ask("parameters", method))

    def stream(self, *arguments: Any, check: Callable[[Any], V], method: str | None = None) -> Iterator[V]:
        """Call the plug-in, and yield each value of the list or generator that it returns.

        The plug-in's `timeout` applies to each value separately.

        Raises:
            PluginError: the plug-in raised, hung or crashed, or a value failed the check.
        """
        for value in self.stream_each(*arguments, check=check, method=method):
            if isinstance(value, PluginError):
                raise value
            yield value

    def stream_each(
        self,
        *arguments: Any,
        check: Callable[[Any], V],
        method: str | None = None,
        keywords: Mapping[str, Any] | None = None,
    ) -> Iterator[V | PluginError]:
        """Call the plug-in and yield its values, with a `PluginError` in place of each that fails `check`.

        Unlike `stream`, this continues after an invalid value.
        """
        self._ask("begin", method, arguments, keywords or {}, check)
        while values := self._ask("advance"):
            yield self._error(values[0]) if isinstance(values[0], Problem) else values[0]

    def each(
        self,
        *columns: Sequence[Any],
        check: Callable[[Any], V],
        method: str | None = None,
        keywords: Mapping[str, Sequence[Any]] | None = None,
    ) -> list[V | PluginError]:
        """Call the plug-in on a batch, given as lists of equal length, and return one result per input.

        If the call fails, each input is retried alone. If memory runs out, the batch is halved instead.

        Returns:
            For each input, the plug-in's value or the `PluginError` that says why there is none.

        Raises:
            PluginError: the plug-in itself is at fault, and not a single input.
            OutOfMemoryError: there is too little memory even for one input.
        """

        def ask(start: int, end: int) -> list[V | PluginError]:
            named = {name: list(column[start:end]) for name, column in (keywords or {}).items()}
            return self._call_batch(method, [list(column[start:end]) for column in columns], named, check)

        count = len(columns[0])
        values: list[V | PluginError] = []
        size = self._fitting or count
        while (start := len(values)) < count:
            end = min(start + size, count)
            try:
                values += self._call_batch_or_each(ask, start, end)
            except OutOfMemoryError:
                if end - start == 1:
                    raise
                size = (end - start) // 2
                # Remember the size only on a GPU. On a CPU, batches must not depend on earlier calls, so that
                # a resumed run gives the same results.
                self._fitting = size if self._plugin.gpus else None
        return values

    @staticmethod
    def _call_batch_or_each(ask: Callable[[int, int], list[Any]], start: int, end: int) -> list[Any]:
        whole = ask(start, end)
        if len(whole) == end - start:
            return whole
        alone = [ask(at, at + 1)[0] for at in range(start, end)]
        (failure,) = whole
        if failure.cause == "misshapen" and not any(isinstance(one, PluginError) for one in alone):
            raise failure
        return alone

    def _call_batch(self, method: str | None, columns: list[Any], named: Any, check: Any) -> list[Any]:
        """Call the plug-in once, and return one result per input, or a single error if the call fails."""
        self._load()
        try:
            values = self._ask("each", method, columns, named, check)
        except PluginError as error:
            if error.cause == "memory":
                what = f"{self._plugin.target} has too little memory for one record"
                raise OutOfMemoryError(what, error.where, error.fix) from None
            if self._in_vain is not None and len(columns[0]) == 1:
                self._in_vain.append(error.cause)
                hangs, deaths = map(self._in_vain.count, ("hung", "died"))
                if hangs >= MAX_TIMEOUTS or deaths >= MAX_CRASHES:
                    raise
            return [error]
        self._in_vain = None
        return [self._error(one) if isinstance(one, Problem) else one for one in values]

    def _load(self) -> None:
        if self._process is not None:
            return
        # Look up the folder on every load, because the plug-in may have been edited since the last one.
        self._root = prepare_import_root(self._plugin, self._spare)
        plugin, root = self._plugin, str(self._root) if self._root else None
        seconds = max(plugin.timeout, MIN_LOADING_SECONDS)
        self._process = _Process(self._root)
        try:
            target = TARGET_ALIASES.get(plugin.target, plugin.target)
            self._definition = self._ask("find", root, *split_target(target), seconds=seconds)
            self._ask("bind", plugin.options, "cuda" if plugin.gpus else "cpu", seconds=seconds)
            if not self._only_imports:
                self._ask("build", seconds=seconds)
        except PluginError as error:
            self._stop()
            if error.refusal:
                raise PluginError(*error.refusal) from None
            raise PluginError(f"cannot load {plugin.target}: {error.what}", error.where, error.fix) from None

    def _ask(self, *request: Any, seconds: float | None = None) -> Any:
        self._load()
        assert self._process is not None
        seconds = seconds or self._plugin.timeout
        try:
            answer = self._process.ask(request, seconds)
        except TimeoutError:
            problem, cause = Problem(f"no answer within {seconds:g} s", self._process.stack()), "hung"
        except EOFError, OSError:
            problem, cause = self._process.post_mortem(), "died"
        except BaseException:
            self._stop()  # A late reply would be mistaken for the reply to the next request.
            raise
        else:
            if isinstance(answer, Problem):
                raise self._error(answer, "misshapen" if answer.is_misshapen else "raised")
            return answer
        self._stop()
        raise self._error(problem, cause)

    def _stop(self) -> None:
        if self._process is not None:
            self._process.close()
            self._process = None

    def _error(self, problem: Problem, cause: str = "raised") -> PluginError:
        """Convert a `Problem` into a `PluginError` that points at the innermost line of the user's own code.

        If the stack trace has no such line, the error points at the definition of the target.

        Raises:
            DiskFullError: a full disk caused the problem.
        """
        if problem.full_disk:
            raise problem.full_disk
        place, _ = split_target(self._plugin.target)
        own = (
            (self._relative_plugin_path(file), line) for file, line in (*problem.frames, *self._definition)
        )
        name, line = next(((name, line) for name, line in own if name), (place, 0))
        at, folder = f"{name}:{line}" if line else name, self._plugin.code and self._plugin.code.folder
        what = _ADDRESS.sub("", " ".join(problem.what.split())).encode(errors="replace").decode()
        what = (what.replace(f"{self._root}/", "") if self._root else what)[:300]
        fix = "Fix the plug-in, or raise its `timeout`" if cause == "hung" else "Fix the plug-in"
        if problem.is_out_of_memory:
            change = "Raise its `gpus`" if self._plugin.gpus else "Lower its `workers`"
            cause, fix = "memory", f"{change} or make it need less, then run again: finished work is kept"
        error = PluginError(what.removesuffix("."), os.path.join(folder or "", at), fix)
        error.detail, error.cause, error.refusal = f"{at}: {what}", cause, problem.refusal
        error.is_declined = problem.is_declined
        return error

    def _relative_plugin_path(self, file: str) -> str | None:
        """Return a file's path relative to the plug-in's root, or None if the file is not the plug-in's own.

        Files of a virtual environment inside the root do not count as the plug-in's own.
        """
        if self._root:
            name = file.removeprefix(f"{self._root}/")
            return (
                name
                if name != file and "site-packages/" not in name and _is_outside_this_package(file)
                else None
            )
        top = self._plugin.target.partition(":")[0].partition(".")[0]
        found = re.search(rf".*/({top}(/.*)?\.py)$", file)
        return found[1] if found else None


def _is_outside_this_package(file: str) -> bool:
    return os.path.dirname(file) != os.path.dirname(__file__)


class _Process:
    """The child process of a plug-in and the pipe to it. Its log holds stack traces from `faulthandler`."""

    def __init__(self, folder: Path | None) -> None:
        self._channel, theirs = Pipe()
        traces = tempfile.TemporaryFile()  # noqa: SIM115
        passed = (theirs.fileno(), traces.fileno())
        paths = map(os.path.abspath, filter(None, sys.path))
        with theirs:
            self._child = Child(
                [sys.executable, "-P", "-c", _START, *map(str, passed), *paths],
                grace=0,
                log=traces,
                cwd=folder,  # Relative paths then do not depend on how the run was started.
                stdout=2,  # On a cluster, a job's standard output carries its messages.
                stderr=None,
                pass_fds=passed,
                env=os.environ | {"PYTHONHASHSEED": "0", "PYTHONUNBUFFERED": "1"},
            )
        self.close = self._child.close
        self._is_up, self._oom_kills = False, oom_kills()

    def ask(self, request: tuple[Any, ...], seconds: float) -> Any:
        """Send a request to the child process, and return its reply.

        Raises:
            TimeoutError: no reply arrives within `seconds`.
            EOFError, OSError: the process has ended.
        """
        if not self._is_up:
            self._channel.recv()
            self._is_up = True
        self._channel.send(request)
        deadline = time.monotonic() + seconds
        # Poll in short steps, because a process that the plug-in forked may keep the channel open after the
        # plug-in's own process has died.
        while not self._channel.poll(min(1.0, max(0.0, deadline - time.monotonic()))):
            if not self._child.is_running():
                raise EOFError
            if time.monotonic() >= deadline:
                raise TimeoutError
        return self._channel.recv()

    def stack(self) -> Frames:
        """Make the running child process dump its stack trace, and return the frames."""
        self._child.process.send_signal(signal.SIGUSR1)
        deadline = time.monotonic() + 10
        # Wait until the outermost frame has been written.
        while '"<string>"' not in self._child.printed() and time.monotonic() < deadline:
            time.sleep(0.02)
        return self._frames()

    def post_mortem(self) -> Problem:
        """Return a `Problem` that describes the crashed process: its exit status and its last stack trace."""
        what = f"crashed its process ({self._child.how_ended()})"
        by_kernel = self._child.process.returncode == -signal.SIGKILL and oom_kills() > self._oom_kills
        return Problem(what, self._frames(), is_out_of_memory=by_kernel)

    def _frames(self) -> Frames:
        # `faulthandler` writes ASCII, and escapes all other characters.
        text = self._child.printed().encode().decode("unicode_escape", "replace")
        return tuple((file, int(line)) for file, line in _FRAME.findall(text))
