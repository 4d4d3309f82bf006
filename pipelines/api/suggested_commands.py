"""Format the commands that messages suggest, so that users can paste them into their shell."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from contextlib import suppress
from pathlib import Path

from nextscale.infra.config.settings import DEFAULT_HOME, HOME_VARIABLE

_PROGRAM = "nextscale"


def command(home: str, *arguments: str) -> str:
    """Format a `nextscale` command line for a home, omitting `--home` if it is the default `./.nextscale`."""
    is_default = not os.environ.get(HOME_VARIABLE) and shorten_path(home) == DEFAULT_HOME
    return shlex.join([_program(), *arguments, *(() if is_default else ("--home", home))])


def shorten_path(place: str) -> str:
    """Return a path relative to the working directory if it lies inside it. Otherwise return it unchanged."""
    # The path is elsewhere, or the working directory was removed.
    with suppress(ValueError, FileNotFoundError):
        return str(Path(place).relative_to(Path.cwd()))
    return place


def _program() -> str:
    """Return `nextscale` if the shell finds this program under that name, and otherwise the program's path.

    The path is needed after `make demo`, for example.
    """
    started = sys.argv[0] if sys.argv else ""
    if os.path.basename(started) != _PROGRAM or not os.path.isfile(started):
        return _PROGRAM
    # `uv run` extends PATH for this process only.
    found = None if "UV_RUN_RECURSION_DEPTH" in os.environ else shutil.which(_PROGRAM)
    if found and os.path.samefile(found, started):
        return _PROGRAM
    path = shorten_path(started)
    return path if os.sep in path else os.path.join(os.curdir, path)
