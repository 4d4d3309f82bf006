"""Send a running training's progress to its reporter, its progress file, TensorBoard and W&B."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pydantic import BaseModel

from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.training.checkpoints.files import files_by_step
from nextscale.jobs.common.training.process_group import PastMetrics, Samples
from nextscale.jobs.common.training.reporting.progress import shown_progress
from nextscale.jobs.common.training.reporting.trackers import curves


@dataclass
class Display:
    """The receiver of a training's progress, metrics and samples, which forwards them to every display."""

    _output: str
    _report: Reporter
    _draw: Callable[..., None]
    _note: Callable[..., None]
    reached: int = 0
    """The number of completed steps, or 0 until the current attempt has completed a step."""

    def tell(self, done: int, steps: int, figures: dict[str, float]) -> None:
        """Report a completed step and its metrics to the reporter, the progress file and the trackers."""
        self.reached = done
        self._report.progress(done, steps, "steps")
        self._note(done, steps, figures)
        self._report.figures(done, figures)
        self._draw(done, figures)

    def show(self, news: PastMetrics | Samples) -> None:
        """Send sample images, or the metrics of steps from before a restart, to the experiment trackers."""
        if isinstance(news, Samples):
            self._draw(news.step, {}, news.images)
            return
        # If this run has checkpoints, an earlier attempt has already logged these steps to the trackers.
        is_drawn = bool(news.rows and files_by_step(self._output))
        for row in news.rows:
            step, figures = int(row["step"]), {name: row[name] for name in row if name != "step"}
            if step > 0:
                self._note(step, None, figures)
            if not is_drawn:
                self._draw(step, figures)


@contextmanager
def open_display(output: str, report: Reporter, settings: BaseModel | None) -> Iterator[Display]:
    """Yield a `Display` for the training in `output`, and mark it as running until the block ends."""
    with curves(output, report.log, settings) as draw, shown_progress(output) as note:
        yield Display(output, report, draw, note)
