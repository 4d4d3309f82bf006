"""Show the progress of this process's model downloads, in the same way as the progress of jobs."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager

from nextscale.infra.reporter import Reporter

_MEGABYTE = 1_000_000


def show_downloads(
    watch: Callable[[str, None], Reporter], unwatch: Callable[[str, None], None]
) -> AbstractContextManager[None]:
    """Return a context manager in which each model download is displayed as a job.

    `watch` and `unwatch` are the methods of the view that displays the downloads.
    """
    from nextscale.model.download_progress import report_downloads_to

    reporters: dict[str, Reporter] = {}

    def show_progress(model: str, done: int, total: int) -> None:
        if model not in reporters:
            reporters[model] = watch(f"download {model}", None)
        if total >= _MEGABYTE:
            reporters[model].progress(done // _MEGABYTE, total // _MEGABYTE, "MB")

    def remove_job(model: str) -> None:
        if reporters.pop(model, None):
            unwatch(f"download {model}", None)

    return report_downloads_to(show_progress, remove_job)
