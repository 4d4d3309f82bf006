"""Progress formatting that earlier releases published in `pipelines.api.console`, kept for users' code."""

from __future__ import annotations

from nextscale.infra.launching.job_progress import format_duration

LONG_SECONDS = 60.0
"""The minimum remaining time in seconds for which `format_pace` shows an estimate."""

SHOWN_FIGURES = 4
"""The number of metrics that `format_figures` shows."""


def format_figures(step: int, values: dict[str, float]) -> str:
    """Format the first few metrics on one line: `step 40  loss 3.21  tokens/s 812`."""
    shown = list(values.items())[:SHOWN_FIGURES]
    return "  ".join([f"step {step}", *(f"{name} {value:.4g}" for name, value in shown)])


def format_pace(seconds: float, left: int) -> str:
    """Format the time per step and the time for `left` more steps; empty if little time is left."""
    if seconds * left < LONG_SECONDS:
        return ""
    return f", {seconds:.2g} s each, {format_duration(seconds * left)} left"
