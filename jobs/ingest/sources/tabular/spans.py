"""Parse the start and end times of a span of a video."""

from __future__ import annotations

import math
from datetime import time, timedelta
from typing import Any


def parse_span(start: Any, end: Any) -> tuple[float, float | None]:
    """Convert the start and end of a span to seconds. A missing start is 0, and a missing end stays None.

    Raises:
        ValueError: a value is not a time, or the span does not end after its start. The error says which.
    """
    try:
        first = 0.0 if start in (None, "") else parse_seconds(start)
        last = None if end in (None, "") else parse_seconds(end)
    except ValueError:
        raise ValueError(f"{start!a:.40} to {end!a:.40} is neither in seconds nor h:mm:ss") from None
    if not 0 <= first < math.inf or not (last is None or math.isfinite(last)):
        raise ValueError(f"{start!a:.40} to {end!a:.40} is not within a video")
    if last is not None and last <= first:
        raise ValueError(f"the span ends at {last:g} s, which is not after its start at {first:g} s")
    return first, last


def parse_seconds(value: Any) -> float:
    """Convert a number, a duration or an `h:mm:ss.f` string to seconds, rounded to the millisecond.

    Raises:
        ValueError: the value is none of these.
    """
    if isinstance(value, timedelta):
        value = value.total_seconds()
    total = 0.0
    for part in (value.isoformat() if isinstance(value, time) else str(value)).split(":"):
        total = 60 * total + float(part)
    return round(total, 3)
