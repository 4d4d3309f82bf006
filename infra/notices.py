"""Warnings that are meant for users. The command line prints these and ignores all others."""

from __future__ import annotations

import inspect
import warnings


class Notice(UserWarning):
    """Something that works, but that the user should change."""


class OldSpelling(Notice, DeprecationWarning):
    """A name of an earlier release; the message gives today's."""


def warn(notice: Notice) -> None:
    """Warn at the user's own line: Python hides a DeprecationWarning that points into a library."""
    frame, level = inspect.currentframe(), 1
    while frame and frame.f_globals.get("__name__", "").startswith(("nextscale.", "pydantic.")):
        frame, level = frame.f_back, level + 1
    warnings.warn(notice, stacklevel=level)
