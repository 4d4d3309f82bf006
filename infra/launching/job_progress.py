"""Track the current progress of one job: its count, rate, time left and latest training metrics."""

from __future__ import annotations

import time
from collections import deque
from dataclasses import dataclass, field
from datetime import timedelta

from nextscale.infra.reporter import SilentReporter

RATE_SAMPLES = 120
"""The number of recent progress reports over which the rate is averaged. They are at least 1 s apart."""

_LOSS_TITLES = {"loss": "loss", "loss/held_out": "held-out loss"}
_SPEED_TITLES = {"tokens_per_second": "tokens/s", "pictures_per_second": "images/s"}


@dataclass(frozen=True)
class ProgressSnapshot:
    """A job's progress at one moment. `total` is None until the job has reported a count."""

    seconds: float = 0.0
    """The time in seconds since the job started."""
    done: int = 0
    total: int | None = None
    unit: str = ""
    per_second: float | None = None
    metrics: dict[str, float] = field(default_factory=dict)
    """The latest value of each training metric."""

    @property
    def seconds_left(self) -> float | None:
        """The seconds until the job reaches `total` at its recent rate, or None if the rate is unknown."""
        if not self.per_second or self.total is None:
            return None
        return max(0, self.total - self.done) / self.per_second

    def describe_count(self) -> list[str]:
        """Return the count, the rate and the time left as short texts, omitting values that are unknown."""
        if self.total is None:
            return []
        parts = [f"{self.done:,}/{self.total:,} {self.unit}"]
        if (rate := self.per_second) and self.seconds_left:
            parts.append(f"{_format_number(rate)}/s" if rate >= 1 else f"{_format_number(1 / rate)} s each")
            parts.append(f"{format_duration(self.seconds_left)} left")
        return parts

    def describe_metrics(self) -> list[str]:
        """Return the latest losses and throughput as short texts, such as `loss 3.215`.

        If the job reports rewards, they replace the losses, because the loss of a policy is about zero
        whatever it learns.
        """
        rewards = {name: name.replace("/", " ", 1) for name in self.metrics if name.startswith("reward/")}
        titles, values = rewards or _LOSS_TITLES, self.metrics
        parts = [f"{title} {values[name]:.4g}" for name, title in titles.items() if name in values]
        speeds = ((values[name], unit) for name, unit in _SPEED_TITLES.items() if name in values)
        return parts + [f"{_format_number(speed)} {unit}" for speed, unit in speeds]

    def describe(self) -> str:
        """Return the progress on one line: `37/120 steps, 1.4/s, 0:00:59 left, loss 3.215`."""
        return ", ".join([*self.describe_count(), *self.describe_metrics()])


class JobProgress(SilentReporter):
    """A reporter that stores a job's latest count and metrics. Any thread may read them with `snapshot`."""

    def __init__(self) -> None:
        self._started = time.monotonic()
        self._samples: deque[tuple[float, int]] = deque(maxlen=RATE_SAMPLES)
        self._count: tuple[int, int | None, str, float | None] = (0, None, "", None)
        self._metrics: dict[str, float] = {}

    def progress(self, done: int, total: int, unit: str) -> None:
        """Store the number of finished items, and update the rate."""
        now, (previous, previous_total, previous_unit, rate) = time.monotonic(), self._count
        if (total, unit) != (previous_total, previous_unit) or done < previous:
            # The job has begun another phase, or a restart has taken it back to a checkpoint.
            self._samples.clear()
            rate = None
        # The rate starts from the first report, since the work before it may come from an earlier run.
        if self._samples and done > previous:
            # The first interval includes loading models, so it is left out once there are others.
            first_time, first_done = self._samples[1 if len(self._samples) > 2 else 0]
            rate = (done - first_done) / (now - first_time) if now > first_time else None
        if not self._samples or (done > previous and now - self._samples[-1][0] >= 1):
            self._samples.append((now, done))
        self._count = (done, total, unit, rate)

    def figures(self, step: int, values: dict[str, float]) -> None:  # noqa: ARG002
        """Store the latest value of each training metric in `values`.

        Metrics that are absent from `values` keep their earlier values, as the held-out loss is reported
        rarely.
        """
        self._metrics = self._metrics | values

    def snapshot(self) -> ProgressSnapshot:
        """Return the job's current elapsed time, count, rate and metrics."""
        return ProgressSnapshot(time.monotonic() - self._started, *self._count, self._metrics)


def format_duration(seconds: float) -> str:
    """Format a duration as `1:02:47`, with the days in front if there are any."""
    return str(timedelta(seconds=round(seconds)))


def _format_number(value: float) -> str:
    return f"{value:,.0f}" if value >= 9.95 else f"{value:.1f}"
