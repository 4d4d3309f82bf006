"""Checks of what a plug-in returns. They run in its process, so that only plain values leave it.

Each raises `BadValueError`, whose message continues "returned ...".
"""

from __future__ import annotations

import math
import reprlib
from collections.abc import Iterable, Mapping, Set
from typing import Any


class BadValueError(Exception):
    """A plug-in returned something else than it should."""


def shown(value: object) -> str:
    """A short description that is the same in every process."""
    if value is None or isinstance(value, str | bytes | int | float):
        return reprlib.repr(value)
    shape = getattr(value, "shape", None)
    size = f" of shape {tuple(shape)}" if isinstance(shape, tuple) else ""
    return f"a value of type {type(value).__name__}{size}"


def as_list(values: Any, count: int) -> list[Any]:
    """One value for each of `count` inputs, from a list, an array, a tensor or a generator."""
    is_one = getattr(values, "ndim", 1) == 0 or isinstance(values, str | bytes | Mapping | Set)
    if count == 1 and (isinstance(values, int | float) or getattr(values, "ndim", 1) == 0):
        return [values]  # what `squeeze()` leaves of the last batch
    if is_one or not isinstance(values, Iterable):
        raise BadValueError(f"{shown(values)}, not a list with one value for each input")
    found = list(values.tolist() if hasattr(values, "tolist") else values)
    if len(found) != count:
        raise BadValueError(f"{len(found)} values for {count} inputs")
    return found


def number(value: Any) -> float:
    """A finite float, from a number, a truth value, or an array or tensor of one element."""
    plain = value.tolist() if hasattr(value, "tolist") else value
    while isinstance(plain, list | tuple) and len(plain) == 1:
        plain = plain[0]
    if isinstance(plain, str | bytes) or not hasattr(plain, "__float__"):
        raise BadValueError(f"{shown(value)}, not a number")
    try:
        found = float(plain)
    except (OverflowError, TypeError, ValueError):
        found = math.inf
    if not math.isfinite(found):
        raise BadValueError(f"{shown(plain)}, not a finite number")
    return found


def text(value: Any) -> str:
    """A string that UTF-8 can encode."""
    if not isinstance(value, str):
        raise BadValueError(f"{shown(value)}, not a string")
    if value.encode("utf-8", "replace").decode() != value:
        raise BadValueError("a string with lone surrogates")
    return str(value)


def labelled(value: Any) -> tuple[float, str]:
    """A number and a text."""
    if not isinstance(value, tuple) or len(value) != 2:
        raise BadValueError(f"{shown(value)}, not a number and a string")
    return number(value[0]), text(value[1])
