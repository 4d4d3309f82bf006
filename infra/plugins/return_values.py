"""Validate the values that a plug-in returns, and convert them to plain Python values.

These functions run in the plug-in's process, so that only plain values leave it. Each raises `BadValueError`,
whose message is written to follow the word "returned".
"""

from __future__ import annotations

import math
import reprlib
from collections.abc import Iterable, Mapping, Set
from typing import Any


class BadValueError(Exception):
    """A plug-in returned a value of the wrong type or shape."""


class NoValueError(BadValueError):
    """A plug-in returned None or NaN in place of a number."""


def describe_value(value: object) -> str:
    """Describe a value briefly for an error message, without memory addresses that differ between runs."""
    if value is None or isinstance(value, str | bytes | int | float):
        return reprlib.repr(value)
    shape = getattr(value, "shape", None)
    size = f" of shape {tuple(shape)}" if isinstance(shape, tuple) else ""
    return f"a value of type {type(value).__name__}{size}"


def as_list(values: Any, count: int) -> list[Any]:
    """Convert a list, array, tensor or generator to a list, and check that it has `count` values."""
    is_one = getattr(values, "ndim", 1) == 0 or isinstance(values, str | bytes | Mapping | Set)
    if count == 1 and (isinstance(values, int | float) or getattr(values, "ndim", 1) == 0):
        return [values]  # `squeeze()` turns a last batch of one input into a scalar.
    if is_one or not isinstance(values, Iterable):
        raise BadValueError(f"{describe_value(values)}, not a list with one value for each input")
    found = list(values.tolist() if hasattr(values, "tolist") else values)
    if len(found) != count:
        raise BadValueError(f"{len(found)} values for {count} inputs")
    return found


def number(value: Any) -> float:
    """Convert a number, a boolean, or an array or tensor with one element to a finite float."""
    plain = value.tolist() if hasattr(value, "tolist") else value
    while isinstance(plain, list | tuple) and len(plain) == 1:
        plain = plain[0]
    if isinstance(plain, str | bytes) or not hasattr(plain, "__float__"):
        raise (NoValueError if value is None else BadValueError)(f"{describe_value(value)}, not a number")
    try:
        found = float(plain)
    except OverflowError, TypeError, ValueError:
        found = math.inf
    if not math.isfinite(found):
        kind = NoValueError if math.isnan(found) else BadValueError
        raise kind(f"{describe_value(plain)}, not a finite number")
    return found


def text(value: Any) -> str:
    """Check that a value is a string that can be encoded as UTF-8, and return it as a plain `str`."""
    if not isinstance(value, str):
        raise BadValueError(f"{describe_value(value)}, not a string")
    if value.encode("utf-8", "replace").decode() != value:
        raise BadValueError("a string with lone surrogates")
    return str(value)


def number_and_text(value: Any) -> tuple[float, str]:
    """Check that a value is a tuple of a finite number and a string, and return it as `(float, str)`."""
    if not isinstance(value, tuple) or len(value) != 2:
        raise BadValueError(f"{describe_value(value)}, not a number and a string")
    return number(value[0]), text(value[1])
