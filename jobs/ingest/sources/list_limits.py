"""Switch on the limits with which earlier releases searched a folder's lists for captions and splits.

An unchanged folder must keep the listing that a model was trained on; see `compat.earlier_listings`.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar

_IS_LIMITED = ContextVar("has_earlier_limits", default=False)


@contextmanager
def use_earlier_limits(is_limited: bool) -> Iterator[None]:
    """Search lists with the earlier limits in a block, if `is_limited` is true."""
    token = _IS_LIMITED.set(is_limited)
    try:
        yield
    finally:
        _IS_LIMITED.reset(token)


def has_earlier_limits() -> bool:
    """Return whether the current listing must equal that of an earlier release."""
    return _IS_LIMITED.get()
