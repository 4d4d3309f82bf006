"""Commands to suggest, spelt so that the user can paste them into the shell that started this process."""

from __future__ import annotations

import os
import shlex
import shutil
import sys
from contextlib import suppress
from pathlib import Path

from nextscale.infra.settings import DEFAULT_HOME, HOME_VARIABLE

_PROGRAM = "nextscale"


def command(home: str, *arguments: str) -> str:
    """The command line for a resolved home; without `--home` if the home is `./.nextscale` anyway."""
    is_default = not os.environ.get(HOME_VARIABLE) and shortened(home) == DEFAULT_HOME
    return shlex.join([_program(), *arguments, *(() if is_default else ("--home", home))])


def shortened(place: str) -> str:
    """A path in the current folder, relative to it; any other path or URI as it is."""
    with suppress(ValueError, FileNotFoundError):  # elsewhere, or the current folder was removed
        return str(Path(place).relative_to(Path.cwd()))
    return place


def _program() -> str:
    """The bare name if the shell finds this program under it; else its path, as after `make demo`."""
    started = sys.argv[0] if sys.argv else ""
    if os.path.basename(started) != _PROGRAM or not os.path.isfile(started):
        return _PROGRAM
    # `uv run` extends PATH for this process only.
    found = None if "UV_RUN_RECURSION_DEPTH" in os.environ else shutil.which(_PROGRAM)
    if found and os.path.samefile(found, started):
        return _PROGRAM
    path = shortened(started)
    return path if os.sep in path else os.path.join(os.curdir, path)
