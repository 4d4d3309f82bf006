"""Draw each chart once: many tests run a job on the same data, and a chart often takes longer than the job.

A chart depends on its arguments alone. `jobs/test_pictures.py` checks that, with every chart drawn anew.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from functools import wraps
from typing import Any

from nextscale.jobs.charts import bars
from nextscale.jobs.pack import show

CHARTS = {bars: ("bar_chart", "funnel", "histogram", "loss_curves"), show: ("pack_fill", "packer_bars")}


def remember_charts() -> None:
    """Call this before any job is imported. The function that always draws stays at `__wrapped__`."""
    for module, names in CHARTS.items():
        for name in names:
            setattr(module, name, _remembering(getattr(module, name)))


def _remembering(draw: Callable[..., bytes]) -> Callable[..., bytes]:
    drawn: dict[bytes, bytes] = {}

    @wraps(draw)
    def chart(*arguments: Any, **options: Any) -> bytes:
        key = pickle.dumps((arguments, options))
        if key not in drawn:
            drawn[key] = draw(*arguments, **options)
        return drawn[key]

    return chart
