"""End a process without the garbage collections that Python runs at its exit."""

from __future__ import annotations

import atexit
import gc
import os
import sys


def skip_final_collections() -> None:
    """Make this process skip them. With torch or Dagster imported, they take about a second."""
    atexit.register(_freeze)


def _freeze() -> None:
    gc.freeze()
    if "triton" in sys.modules and sys.__stderr__ and not sys.__stderr__.closed:
        # Triton's bindings would now report all their types as leaks, and have no switch for that. They write
        # to descriptor 2 after Python has ended, so Python's own last messages move to a copy of it.
        sys.__stderr__.flush()
        if sys.stderr is sys.__stderr__:
            sys.stderr = os.fdopen(os.dup(2), "w", buffering=1, errors="backslashreplace", closefd=False)
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)
