"""Everywhere that a running training shows: its reporter, its progress file, TensorBoard and W&B."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from pydantic import BaseModel

from nextscale.infra.reporter import Reporter
from nextscale.jobs.train.checkpoint_files import files_by_step
from nextscale.jobs.train.curves import curves
from nextscale.jobs.train.progress import shown_progress
from nextscale.jobs.train.world import Past, Samples


@dataclass
class Display:
    """Receives what a `World` tells and shows."""

    _output: str
    _report: Reporter
    _draw: Callable[..., None]
    _note: Callable[..., None]
    reached: int = 0
    """Steps done; 0 until this attempt has taken one."""

    def tell(self, done: int, steps: int, figures: dict[str, float]) -> None:
        """Show a step."""
        self.reached = done
        self._report.progress(done, steps, "steps")
        self._note(done, steps, figures)
        self._report.figures(done, figures)
        self._draw(done, figures)

    def show(self, news: Past | Samples) -> None:
        """Show samples, or the steps before the first one of this attempt."""
        if isinstance(news, Samples):
            self._draw(news.step, {}, news.images)
            return
        is_drawn = bool(news.rows and files_by_step(self._output))  # by an earlier attempt of this very run
        for row in news.rows:
            step, figures = int(row["step"]), {name: row[name] for name in row if name != "step"}
            if step > 0:
                self._note(step, None, figures)
            if not is_drawn:
                self._draw(step, figures)


@contextmanager
def displayed(output: str, report: Reporter, settings: BaseModel | None) -> Iterator[Display]:
    """Show that the training which publishes to `output` runs, until the end of the block."""
    with curves(output, report.log, settings) as draw, shown_progress(output) as note:
        yield Display(output, report, draw, note)
