"""Draw each chart once: many tests run a job on the same data, and a chart often takes longer than the job.

A chart depends on its arguments alone. `jobs/common/charts/test_pictures.py` checks that, drawing every chart
anew and in full.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from contextvars import ContextVar
from functools import wraps
from typing import Any

from matplotlib.figure import Figure

from nextscale.jobs.common.charts import bars, style
from nextscale.jobs.pack import show

CHARTS = {bars: ("bar_chart", "funnel", "histogram", "loss_curves"), show: ("pack_fill", "packer_bars")}

_IS_REMEMBERED = ContextVar("is_remembered", default=False)


def remember_charts() -> None:
    """Call this before any job is imported. The function that always draws stays at `__wrapped__`."""
    for module, names in CHARTS.items():
        for name in names:
            setattr(module, name, _remembering(getattr(module, name)))


def draft_charts() -> None:
    """Draw remembered charts at half the resolution and with fixed margins, in less than half the time."""
    for module in CHARTS:
        module.encode_figure = _encode_draft


def _encode_draft(figure: Figure) -> bytes:
    if _IS_REMEMBERED.get():
        figure.set_layout_engine("none")
        figure.set_dpi(figure.dpi / 2)
    return style.encode_figure(figure)


def _remembering(draw: Callable[..., bytes]) -> Callable[..., bytes]:
    drawn: dict[bytes, bytes] = {}

    @wraps(draw)
    def chart(*arguments: Any, **options: Any) -> bytes:
        key = pickle.dumps((arguments, options))
        if key not in drawn:
            before = _IS_REMEMBERED.set(True)
            try:
                drawn[key] = draw(*arguments, **options)
            finally:
                _IS_REMEMBERED.reset(before)
        return drawn[key]

    return chart
