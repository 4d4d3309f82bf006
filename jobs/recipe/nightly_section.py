"""Define the recipe's section `nightly`, which holds the cron expression and time zone of the schedule.

Every command reads the recipe, and importing Dagster takes seconds. So cron expressions are checked here, and
only the standard syntax is accepted, which is a subset of Dagster's.
"""

from __future__ import annotations

import difflib
import re
import zoneinfo
from typing import Annotated, NamedTuple

from pydantic import AfterValidator

from nextscale.infra.config.section import Section

_SHORTHANDS = ("@hourly", "@daily", "@weekly", "@monthly", "@yearly")
_TERM = re.compile(r"(?:\*|(?P<first>\w+)(?:-(?P<last>\w+))?)(?:/(?P<step>\d+))?", re.ASCII)
_MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
_DAYS_IN_MONTH = (31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31)


class _CronField(NamedTuple):
    title: str
    lowest: int
    highest: int
    names: tuple[str, ...] = ()
    """The names that may replace the field's numbers, such as `jan`, starting at the lowest value."""


_FIELDS = (
    _CronField("minute", 0, 59),
    _CronField("hour", 0, 23),
    _CronField("day of the month", 1, 31),
    _CronField("month", 1, 12, _MONTHS),
    _CronField("day of the week", 0, 7, ("sun", "mon", "tue", "wed", "thu", "fri", "sat")),
)


def _check_cron(expression: str) -> str:
    """Return a valid cron expression with single spaces, or raise a `ValueError` that names the mistake."""
    texts = expression.split()
    if len(texts) == 1 and texts[0] in _SHORTHANDS:
        return texts[0]
    if len(texts) != len(_FIELDS):
        fix = "Give minute, hour, day of the month, month and day of the week, as in '0 2 * * *'"
        raise ValueError(f"{expression!r} is not a cron expression of five fields. {fix}")
    _, _, days, months, _ = (
        {value for term in text.split(",") for value in _expand_term(term, field)}
        for text, field in zip(texts, _FIELDS, strict=True)
    )
    if min(days) > max(_DAYS_IN_MONTH[month - 1] for month in months):
        raise ValueError(f"the cron expression {expression!r} names a date that does not exist")
    return " ".join(texts)


def _expand_term(term: str, field: _CronField) -> range:
    """Return the range of values that a cron term such as `5`, `mon-fri` or `*/15` matches."""
    fix = f"Use *, a value from {field.lowest} to {field.highest}, a rising range, or a step such as */2"
    error = ValueError(f"{term!r} is not a valid {field.title} in a cron expression. {fix}")

    def parse_value(text: str) -> int:
        if text.lower() in field.names:
            return field.lowest + field.names.index(text.lower())
        if not text.isdigit() or not field.lowest <= int(text) <= field.highest:
            raise error
        return int(text)

    if (parts := _TERM.fullmatch(term)) is None:
        raise error
    first = parse_value(parts["first"]) if parts["first"] else field.lowest
    last = field.highest if parts["step"] or not parts["first"] else first
    last = parse_value(parts["last"]) if parts["last"] else last
    step = int(parts["step"] or 1)
    # Dagster reads a range such as `5-5` as all values, which is never what the user intends.
    is_range = bool(parts["last"] or parts["step"])
    if (is_range and first >= last) or not 1 <= step <= field.highest:
        raise error
    return range(first, last + 1, step)


def _check_timezone(name: str) -> str:
    if name == "UTC":
        return name
    try:
        zoneinfo.ZoneInfo(name)
    except zoneinfo.ZoneInfoNotFoundError, ValueError, OSError:
        known = {one.lower(): one for one in sorted(zoneinfo.available_timezones())}
        known = {key.rpartition("/")[2]: one for key, one in known.items()} | known
        close = difflib.get_close_matches(name.lower(), known, n=1, cutoff=0.8)
        fix = f"Did you mean {known[close[0]]!r}?" if close else "Use an IANA name, such as 'Europe/Berlin'"
        raise ValueError(f"{name!r} is not a time zone. {fix}") from None
    return name


class Nightly(Section):
    """The times at which the Dagster schedule `nightly` runs. They affect no output."""

    cron: Annotated[str, AfterValidator(_check_cron)] = "0 2 * * *"
    """A cron expression: minute, hour, day of the month, month and day of the week."""
    timezone: Annotated[str, AfterValidator(_check_timezone)] = "UTC"
    """The time zone of `cron`, by its IANA name, such as `Europe/Berlin`."""
