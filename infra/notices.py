"""Define the warnings that are meant for users. The command line prints these and ignores all others."""

from __future__ import annotations

import inspect
import warnings


class Notice(UserWarning):
    """A warning about a setting or usage that still works, but that the user should change."""


def warn(notice: Notice) -> None:
    """Issue a warning that points at the first calling line outside nextscale and pydantic."""
    frame, level = inspect.currentframe(), 1
    while frame and frame.f_globals.get("__name__", "").startswith(("nextscale.", "pydantic.")):
        frame, level = frame.f_back, level + 1
    warnings.warn(notice, stacklevel=level)
