"""Evaluate the conditions of a source's `where` on the cells of a row. Nothing in a condition is executed."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import pyarrow as pa

from nextscale.jobs.ingest.sources.mapped.cells import cell, parse_nested
from nextscale.jobs.ingest.sources.settings import Condition, Where, as_names


def find_failure(where: Where, cells: Mapping[str, Any]) -> str | None:
    """Return a description of the first condition that a row fails, or None if it meets all of them.

    If a cell holds a list, every element must meet the condition. An empty cell meets only `none_of`.
    """
    for column, given in where.items():
        condition = given if isinstance(given, Condition) else Condition(one_of=given)
        found = parse_nested(cell(cells, column))
        for value in (found or [None]) if isinstance(found, list) else [found]:
            if expected := _find_expectation(condition, value):
                shown = "empty" if value is None else f"{value!a:.60}"
                return f"{column} is {shown}, but must be {expected}"
    return None


def add_class_numbers(where: Where, schema: pa.Schema | None) -> Where:
    """Return conditions that also know the number of each class that they name.

    Hugging Face `datasets` stores a `ClassLabel` as a number, and its names in a Parquet file's metadata.
    """
    extended = dict(where)
    for column, given in where.items():
        if names := read_class_names(schema, column):
            condition = given if isinstance(given, Condition) else Condition(one_of=given)
            lists = {key: as_names(getattr(condition, key)) for key in ("one_of", "none_of")}
            extended[column] = condition.model_copy(
                update={
                    key: (
                        *own,
                        *(str(names.index(one)) for one in own if one in names and not one.isdecimal()),
                    )
                    for key, own in lists.items()
                }
            )
    return extended


def read_class_names(schema: pa.Schema | None, column: str) -> list[Any]:
    """Return the names of a column's classes, if Hugging Face `datasets` has saved it as a `ClassLabel`."""
    with suppress(LookupError, TypeError, ValueError, AttributeError, RecursionError):
        feature = json.loads(schema.metadata[b"huggingface"])["info"]["features"][column] if schema else {}
        return list(feature.get("feature", feature)["names"])  # A list of labels has an inner `feature`.
    return []


def _find_expectation(condition: Condition, value: Any) -> str | None:
    """Return what a condition expects of a value that fails it, or None if the value meets it."""
    number, own = _as_number(value), _normalise(value)
    if condition.min is not None and not number >= condition.min:
        return f"at least {condition.min:g}"
    if condition.max is not None and not number <= condition.max:
        return f"at most {condition.max:g}"
    if (allowed := as_names(condition.one_of)) and own not in map(_normalise, allowed):
        return f"{' or '.join(allowed):.100}"
    if own in map(_normalise, refused := as_names(condition.none_of)):
        return f"other than {' and '.join(refused):.100}"
    return None


def _as_number(value: Any) -> float:
    """Convert a cell to a number, or to NaN, which fails every comparison."""
    try:
        return float(value[:-1]) / 100 if isinstance(value, str) and value.endswith("%") else float(value)
    except TypeError, ValueError, OverflowError:
        return math.nan


def _normalise(value: Any) -> float | str | None:
    """Convert a value to a form in which `5` equals `"5"` and `5.0`, and `true` equals `"True"` and 1."""
    if value is None:
        return None
    text = str(value).strip()
    if text.lower() in ("true", "false"):
        return int(text.lower() == "true")
    if text.isdecimal() and len(text) < 100:  # A float cannot hold a 64-bit id.
        return int(text)
    return number if math.isfinite(number := _as_number(text)) else text
