"""Runs a plug-in in a process of its own.

So code that hangs can be stopped, a crash leaves the worker alive, two files of one name never meet, and an
edited file is read again by a worker that outlives a run.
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
from nextscale.infra.out_of_memory import OutOfMemoryError, oom_kills
from nextscale.infra.plugins.archive import root_here
from nextscale.infra.plugins.child import Frames, Problem
from nextscale.infra.plugins.settings import Plugin
from nextscale.infra.plugins.source import split_target
from nextscale.infra.processes import Child

V = TypeVar("V")

LEAST_LOADING_SECONDS = 30.0
"""A short `timeout` is meant for calls: importing torch on a busy machine takes longer."""

HANGS_IN_VAIN = 5
DEATHS_IN_VAIN = 32
"""After so many inputs without one good value, the plug-in is to blame. Each of them costs a new process."""

_START = (
    "import sys; sys.path[:] = sys.argv[3:]; fds = map(int, sys.argv[1:3]); del sys.argv[1:];"
    "from nextscale.infra.plugins.child import serve; serve(*fds)"
)
_FRAME = re.compile(r'File "(.+)", line (\d+)')
_ADDRESS = re.compile(r" at 0x[0-9a-f]+")


class PluginError(UserError):
    """A plug-in failed. `where` is the user's file and line."""

    detail: str = ""
    """For catalogues: the same without folders or addresses, as `mine.py:7: ValueError: too dark`."""
    cause: str = "raised"
    """Or `misshapen`, `hung`, `died` or `memory`."""
    refusal: tuple[str, str, str] | None = None
    """See `Problem`."""


class Host:
    """A loaded plug-in. Use it in `with`, or keep it for the life of an actor; from one thread at a time.

    Arguments and results are pickled. A `check` runs in the plug-in's process on what it returned: a function
    of a light module, like those of `return_values`. `method` names a method of the class to call instead.

    Raises:
        PluginError: it cannot be loaded; also from any call, which loads it again after a hang or a crash.
    """

    def __init__(self, plugin: Plugin, *, only_imports: bool = False) -> None:
        """With `only_imports`, it checks the options, but builds no class, and so cannot be called."""
        self._plugin, self._only_imports = plugin, only_imports
        self._spare = Path(tempfile.mkdtemp(prefix="nextscale-plugin-"))
        self._tidy = weakref.finalize(self, shutil.rmtree, self._spare, ignore_errors=True)
        self._root: Path | None = None
        self._definition: Frames = ()
        self._process: _Process | None = None
        self._in_vain: list[str] | None = []
        """The causes of all failures of single inputs; None after the first good value."""
        self._fitting: int | None = None
        """The length to which lists were halved, because a GPU's memory ran out."""
        self._load()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End its process, and those that it started."""
        self._stop()
        self._tidy()

    def has(self, method: str) -> bool:
        """Whether the plug-in has a method."""
        return bool(self._ask("has", method))

    def parameters(self, method: str | None = None) -> list[str]:
        """The names of its parameters that no option fills, for inputs that it gets only if it asks."""
        return list(self._ask("parameters", method))

    def stream(self, *arguments: Any, check: Callable[[Any], V], method: str | None = None) -> Iterator[V]:
        """The values of a list or generator that it returns, with a `timeout` for each.

        Raises:
            PluginError: it raised, hung, died, or a value failed the check.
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
        """Like `stream`, but a value that fails the check gives an error, and the rest follows."""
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
        """Call it with lists of one length, for one value each. If that fails, each input is tried alone.

        If memory runs out, the lists are halved instead.

        Returns:
            For each input its value, or why it has none.

        Raises:
            PluginError: no single input is to blame.
            OutOfMemoryError: there is too little memory even for one.
        """

        def ask(start: int, end: int) -> list[V | PluginError]:
            named = {name: list(column[start:end]) for name, column in (keywords or {}).items()}
            return self._values(method, [list(column[start:end]) for column in columns], named, check)

        count = len(columns[0])
        values: list[V | PluginError] = []
        size = self._fitting or count
        while (start := len(values)) < count:
            end = min(start + size, count)
            try:
                values += self._together_or_alone(ask, start, end)
            except OutOfMemoryError:
                if end - start == 1:
                    raise
                size = (end - start) // 2
                # On a CPU, what a call gets must not depend on the calls before a kill.
                self._fitting = size if self._plugin.gpus else None
        return values

    @staticmethod
    def _together_or_alone(ask: Callable[[int, int], list[Any]], start: int, end: int) -> list[Any]:
        whole = ask(start, end)
        if len(whole) == end - start:
            return whole
        alone = [ask(at, at + 1)[0] for at in range(start, end)]
        (failure,) = whole
        if failure.cause == "misshapen" and not any(isinstance(one, PluginError) for one in alone):
            raise failure
        return alone

    def _values(self, method: str | None, columns: list[Any], named: Any, check: Any) -> list[Any]:
        """The values of one call, or one error for them all."""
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
                if hangs >= HANGS_IN_VAIN or deaths >= DEATHS_IN_VAIN:
                    raise
            return [error]
        self._in_vain = None
        return [self._error(one) if isinstance(one, Problem) else one for one in values]

    def _load(self) -> None:
        if self._process is not None:
            return
        self._root = root_here(self._plugin, self._spare)  # every time: it may have been edited since
        plugin, root = self._plugin, str(self._root) if self._root else None
        seconds = max(plugin.timeout, LEAST_LOADING_SECONDS)
        self._process = _Process(self._root)
        try:
            self._definition = self._ask("find", root, *split_target(plugin.target), seconds=seconds)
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
        except (EOFError, OSError):
            problem, cause = self._process.post_mortem(), "died"
        except BaseException:
            self._stop()  # its answer would be taken for that of the next request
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
        """An error at the innermost line of the user's own files; else at the definition of the target."""
        place, _ = split_target(self._plugin.target)
        own = ((self._own_name(file), line) for file, line in (*problem.frames, *self._definition))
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
        return error

    def _own_name(self, file: str) -> str | None:
        """The path of one of the plug-in's files below its root. A virtual environment may be there, too."""
        if self._root:
            name = file.removeprefix(f"{self._root}/")
            return name if name != file and "site-packages/" not in name and _is_not_ours(file) else None
        top = self._plugin.target.partition(":")[0].partition(".")[0]
        found = re.search(rf".*/({top}(/.*)?\.py)$", file)
        return found[1] if found else None


def _is_not_ours(file: str) -> bool:
    return os.path.dirname(file) != os.path.dirname(__file__)


class _Process:
    """The process of a plug-in. Its log has the stacks that `faulthandler` writes."""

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
                cwd=folder,  # so that its relative paths mean the same, whatever started the run
                stdout=2,  # the output of a job on a cluster carries its messages
                stderr=None,
                pass_fds=passed,
                env=os.environ | {"PYTHONHASHSEED": "0", "PYTHONUNBUFFERED": "1"},
            )
        self.close = self._child.close
        self._is_up, self._oom_kills = False, oom_kills()

    def ask(self, request: tuple[Any, ...], seconds: float) -> Any:
        """Send a request and return the answer.

        Raises:
            TimeoutError: there is none in time.
            EOFError, OSError: the process has ended.
        """
        if not self._is_up:
            self._channel.recv()
            self._is_up = True
        self._channel.send(request)
        deadline = time.monotonic() + seconds
        # In steps, because a process that it forked may keep the channel open after its death.
        while not self._channel.poll(min(1.0, max(0.0, deadline - time.monotonic()))):
            if not self._child.is_running():
                raise EOFError
            if time.monotonic() >= deadline:
                raise TimeoutError
        return self._channel.recv()

    def stack(self) -> Frames:
        """Where it is now."""
        self._child.process.send_signal(signal.SIGUSR1)
        deadline = time.monotonic() + 10
        # Until the outermost frame is written.
        while '"<string>"' not in self._child.printed() and time.monotonic() < deadline:
            time.sleep(0.02)
        return self._frames()

    def post_mortem(self) -> Problem:
        """How and where it ended."""
        what = f"crashed its process ({self._child.how_ended()})"
        by_kernel = self._child.process.returncode == -signal.SIGKILL and oom_kills() > self._oom_kills
        return Problem(what, self._frames(), is_out_of_memory=by_kernel)

    def _frames(self) -> Frames:
        # The file is ASCII, with escapes for the rest.
        text = self._child.printed().encode().decode("unicode_escape", "replace")
        return tuple((file, int(line)) for file, line in _FRAME.findall(text))
