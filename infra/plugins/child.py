"""The child process in which a plug-in runs. It sends one reply to each request from `host`."""

from __future__ import annotations

import asyncio
import difflib
import faulthandler
import importlib
import inspect
import os
import pickle
import random
import signal
import sys
import traceback
import zlib
from collections.abc import AsyncIterable, Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, partial
from importlib.machinery import SourceFileLoader
from importlib.util import module_from_spec, spec_from_file_location
from multiprocessing.connection import Connection
from types import CodeType, ModuleType
from typing import Any, NoReturn

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import DiskFullError, find_full_disk
from nextscale.infra.hardware.out_of_memory import is_out_of_memory
from nextscale.infra.plugins.return_values import BadValueError, NoValueError, as_list, describe_value

Frames = tuple[tuple[str, int], ...]
"""A stack trace as `(file, line)` pairs, with the innermost frame first."""


@dataclass(frozen=True)
class Problem:
    """The description of a plug-in's failure, sent instead of a reply or instead of one value in a reply."""

    what: str
    frames: Frames = ()
    is_misshapen: bool = False
    """Whether the plug-in failed by not returning exactly one value per input of its batch."""
    is_declined: bool = False
    """Whether the plug-in returned None or NaN in place of a number."""
    is_out_of_memory: bool = False
    refusal: tuple[str, str, str] | None = None
    """The message, location and advice of the `UserError` that the plug-in raised; None for other failures.
    """
    full_disk: DiskFullError | None = None
    """The error to raise if a full disk caused the failure, which is then not the fault of any input."""


class _LoadedPlugin:
    """The plug-in inside the child process. Each public method handles the host's request of that name."""

    def __init__(self) -> None:
        self._call: Any = None
        self._options: dict[str, Any] = {}
        self._stream: Iterator[Any] = iter(())

    def find(self, root: str | None, place: str, name: str) -> Frames:
        """Import the object `name` from the file or module `place`, and return where it is defined."""
        _disable_bytecode_cache(root, place.partition(".")[0])
        if root:
            sys.path.insert(0, root)
        is_file = place.endswith(".py")
        module = _run_file(os.path.join(root or "", place)) if is_file else importlib.import_module(place)
        self._call = module
        for part in name.split("."):
            if not hasattr(self._call, part):
                close = difflib.get_close_matches(part, dir(self._call), n=1)
                raise LookupError(
                    f"{place} has no {name!r}" + (f" (did you mean {close[0]!r}?)" if close else "")
                )
            self._call = getattr(self._call, part)
        return (*_definition(self._call), (module.__file__ or place, 1))

    def bind(self, options: dict[str, Any], device: str) -> None:
        """Check that the plug-in's function or class accepts `options` as keyword arguments, and store them.

        `device` is added to the options if the plug-in has a parameter of that name.
        """
        if not callable(self._call):
            raise TypeError(f"the target is {describe_value(self._call)}, not a function or a class")
        if "device" in _parameters(self._call):
            options = {"device": device} | options
        _require_accepted(self._call, options)
        self._options = options

    def build(self) -> None:
        """Instantiate the plug-in with its stored options if it is a class.

        A plug-in that is a function needs no instance, and gets the options on each call instead.
        """
        if inspect.isclass(self._call):
            self._call, self._options = self._call(**self._options), {}

    def has(self, method: str) -> bool:
        """Return whether the plug-in object has a method with this name."""
        return callable(getattr(self._call, method, None))

    def parameters(self, method: str | None) -> list[str]:
        """Return the parameter names of the plug-in, or of its `method`, that are not set by its options."""
        return [name for name in _parameters(self._function(method)) if name not in self._options]

    def each(self, method: str | None, arguments: Any, keywords: Any, check: Callable[[Any], Any]) -> Any:
        """Call the plug-in on a batch of inputs, and return one value per input, each validated by `check`.

        An invalid value is replaced by a `Problem`. If the number of values is wrong, the result is a single
        `Problem`.
        """
        count = len(arguments[0])  # Count now, because the plug-in may modify the list.
        values = _resolve_async(self._function(method)(*arguments, **keywords))
        try:
            return [_check_value(check, value) for value in as_list(values, count)]
        except BadValueError as error:
            return Problem(f"returned {error}", is_misshapen=True)

    def begin(self, method: str | None, arguments: Any, keywords: Any, check: Callable[[Any], Any]) -> None:
        """Call a plug-in that returns a list or generator, and store the result for `advance` to read."""
        values = _resolve_async(self._function(method)(*arguments, **keywords))
        if isinstance(values, str | bytes | Mapping) or not isinstance(values, Iterable):
            raise BadValueError(f"{describe_value(values)}, not a list or a generator")
        self._stream = (_check_value(check, value, values) for value in values)

    def advance(self) -> list[Any]:
        """Return the next value of the list or generator that the plug-in returned to `begin`.

        The value is wrapped in a one-item list. An empty list means that there are no more values.
        """
        return next(([value] for value in self._stream), [])

    def _function(self, method: str | None) -> Any:
        function = getattr(self._call, method) if method else self._call
        return partial(function, **self._options) if self._options else function


def _resolve_async(result: Any) -> Any:
    """Await the result of an `async def` function, and make the result of an async generator iterable."""
    if inspect.isawaitable(result):
        result = _await(result)
    is_async = isinstance(result, AsyncIterable) and not isinstance(result, Iterable)
    return _AwaitingIterator(result) if is_async else result


class _AwaitingIterator:
    """An ordinary iterator over the values of an asynchronous iterable."""

    def __init__(self, values: AsyncIterable[Any]) -> None:
        self._values = aiter(values)

    def __iter__(self) -> Iterator[Any]:
        return self

    def __next__(self) -> Any:
        try:
            return _await(anext(self._values))
        except StopAsyncIteration:
            raise StopIteration from None

    @property
    def gi_frame(self) -> Any:
        """The frame of the suspended generator, under the name that an ordinary generator has for it."""
        return getattr(self._values, "ag_frame", None)


def _await(awaitable: Awaitable[Any]) -> Any:
    return _open_event_loop().run_until_complete(awaitable)


@cache
def _open_event_loop() -> asyncio.AbstractEventLoop:
    """Return the one event loop of all calls, because a plug-in's clients and locks are bound to a loop."""
    asyncio.set_event_loop(loop := asyncio.new_event_loop())
    return loop


def _disable_bytecode_cache(root: str | None, package: str) -> None:
    """Make Python compile the plug-in's files from source on import, ignoring cached bytecode.

    Python's cache misses an edit that keeps the file's size and happens within the same second.
    """
    cached = SourceFileLoader.get_code

    def get_code(loader: SourceFileLoader, name: str) -> CodeType | None:
        is_own = loader.path.startswith(f"{root}/") and "site-packages/" not in loader.path
        if is_own or name.partition(".")[0] == package:
            return loader.source_to_code(loader.get_data(loader.path), loader.path)
        return cached(loader, name)

    SourceFileLoader.get_code = get_code  # type: ignore[method-assign, assignment]


def _run_file(path: str) -> ModuleType:
    """Import a Python file as a module named after the file.

    If that name is invalid or belongs to a standard or loaded module, use `nextscale_plugin` instead.
    """
    name = os.path.basename(path).removesuffix(".py")
    if name in sys.modules or name in sys.stdlib_module_names or not name.isidentifier():
        name = "nextscale_plugin"
    spec = spec_from_file_location(name, path)
    assert spec is not None
    assert spec.loader is not None
    module = sys.modules[name] = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def _definition(target: Any) -> Frames:
    try:
        target = inspect.unwrap(target)
        return ((inspect.getfile(target), inspect.getsourcelines(target)[1]),)
    except TypeError, OSError, ValueError:
        return ()


def _parameters(function: Any) -> list[str]:
    try:
        return list(inspect.signature(function).parameters)
    except TypeError, ValueError:
        return []


def _require_accepted(function: Any, options: dict[str, Any]) -> None:
    """Raise TypeError if `function` does not accept the options, so a typo fails once and not per record."""
    if _parameters(function) or inspect.isfunction(function):
        inspect.signature(function).bind_partial(**options)


def _check_value(check: Callable[[Any], Any], value: Any, generator: Any = None) -> Any:
    try:
        return check(value)
    except BadValueError as error:
        if frame := getattr(generator, "gi_frame", None):
            return Problem(f"yielded {error}", ((frame.f_code.co_filename, frame.f_lineno),))
        return Problem(f"returned {error}", is_declined=isinstance(error, NoValueError))


def _describe_exception(error: BaseException) -> Problem:
    frames = [(frame.filename, frame.lineno or 1) for frame in traceback.extract_tb(error.__traceback__)]
    if isinstance(error, BadValueError):
        what = f"returned {error}"
    elif isinstance(error, SystemExit):
        what = f"called sys.exit({'' if error.code is None else describe_value(error.code)})"
    elif isinstance(error, SyntaxError) and error.filename:
        what = f"{type(error).__name__}: {error.msg}"
        frames.append((error.filename, error.lineno or 1))
    else:
        what = f"{type(error).__name__}: {error}".removesuffix(": ")
    refusal = (error.what, error.where, error.fix) if isinstance(error, UserError) else None
    return Problem(
        what,
        tuple(reversed(frames)),
        is_out_of_memory=is_out_of_memory(error),
        refusal=refusal,
        full_disk=find_full_disk(error, "a plug-in's files"),
    )


def _seed(seed: int) -> None:
    """Seed Python, NumPy and torch, so that a request's result does not depend on earlier requests.

    A run that was killed and resumed then gives the same results.
    """
    random.seed(seed)
    if numpy := sys.modules.get("numpy"):
        numpy.random.seed(seed)
    if torch := sys.modules.get("torch"):
        torch.manual_seed(seed)


def _enable_stack_dumps(descriptor: int) -> None:
    """Arrange to write the stack trace to a file descriptor on a crash, on `os._exit`, and on SIGUSR1."""
    faulthandler.enable(descriptor, all_threads=False)
    faulthandler.register(signal.SIGUSR1, descriptor, all_threads=False)
    real_exit, own = os._exit, os.getpid()

    def traced_exit(status: int) -> NoReturn:
        if os.getpid() == own:  # Forked workers of a process pool also end with `os._exit`.
            faulthandler.dump_traceback(descriptor, all_threads=False)
        real_exit(status)

    os._exit = traced_exit


def serve(channel: int, traces: int) -> None:
    """Answer the host's requests until it closes the channel.

    Args:
        channel: the file descriptor of the connection to the host.
        traces: the file descriptor of the file that receives stack traces.
    """
    _enable_stack_dumps(traces)
    os.set_inheritable(channel, False)
    host, loaded = Connection(channel), _LoadedPlugin()
    host.send(None)
    while True:
        try:
            message = host.recv_bytes()
        except EOFError, OSError:
            return
        try:
            request, *arguments = pickle.loads(message)
            # The loading requests contain paths, which must not affect the seed.
            _seed(0 if request in ("find", "bind", "build") else zlib.crc32(message))
            answer = pickle.dumps(getattr(loaded, request)(*arguments))
        except BaseException as error:
            answer = pickle.dumps(_describe_exception(error))
        host.send_bytes(answer)
