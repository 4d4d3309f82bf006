"""Report the progress of model downloads: to a caller's callback, or else on standard error.

huggingface_hub reports bytes only after each chunk of 10 MB, which can take minutes on a slow link. A thread
therefore reports the latest count at a fixed interval, whether or not it has changed.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

DownloadCallback = Callable[[str, int, int], None]
"""A function that receives a model's name, the bytes downloaded so far, and the total bytes."""

_REPORT_SECONDS = 0.25
_LINE_SECONDS = 5.0
"""The interval in seconds between progress lines when standard error is not a terminal."""
_BYTES_BAR = "huggingface_hub.snapshot_download"
"""The name of the progress bar in which `snapshot_download` adds up the bytes of all files."""

_callbacks: list[tuple[DownloadCallback, Callable[[str], None]]] = []


@contextmanager
def report_downloads_to(
    callback: DownloadCallback, on_end: Callable[[str], None] = lambda _: None
) -> Iterator[None]:
    """Send the progress of this process's model downloads to a callback, and print none of it.

    The callback is called from a background thread four times a second, and once more when a download ends.
    The total is 0 until the first file starts, and grows as more files start. Cached files are not reported.
    `on_end` gets the model's name after the last call, also if the download has failed.
    """
    _callbacks.append((callback, on_end))
    try:
        yield
    finally:
        _callbacks.remove((callback, on_end))


@contextmanager
def track_download(name: str) -> Iterator[Any]:
    """Report the progress of one `snapshot_download`, which must get the yielded class as `tqdm_class`."""
    from huggingface_hub.utils.tqdm import tqdm

    bars: dict[str | None, tqdm] = {}
    lock, ended = threading.Lock(), threading.Event()
    printer = _ProgressPrinter()
    callback, on_end = _callbacks[-1] if _callbacks else (printer.show, lambda _: printer.close())

    class CountingBar(tqdm):
        def __init__(self, *args: Any, **kwargs: Any) -> None:
            super().__init__(*args, **kwargs | {"disable": True})  # type: ignore[no-untyped-call]
            bars[kwargs.get("name")] = self

        def update(self, n: float | None = 1) -> None:
            with lock:  # files are downloaded in parallel
                self.n += n or 0

    def count_bytes() -> tuple[int, int]:
        bar = bars.get(_BYTES_BAR)
        return (0, 0) if bar is None else (int(bar.n), int(bar.total))

    def report_until_ended() -> None:
        while not ended.wait(_REPORT_SECONDS):
            callback(name, *count_bytes())

    reporter = threading.Thread(target=report_until_ended, name="download progress", daemon=True)
    reporter.start()
    try:
        yield CountingBar
    finally:
        ended.set()
        reporter.join()
        if any(counts := count_bytes()):
            callback(name, *counts)
        on_end(name)


class _ProgressPrinter:
    """A printer of one download's progress: a live bar on a terminal, or else a line every few seconds."""

    def __init__(self) -> None:
        from huggingface_hub import constants

        self._has_bar = sys.stderr.isatty() and not constants.HF_HUB_DISABLE_PROGRESS_BARS
        self._started = self._printed_at = time.monotonic()
        self._has_printed = False

    def show(self, name: str, done: int, total: int) -> None:
        from huggingface_hub.utils.tqdm import tqdm

        now = time.monotonic()
        elapsed, label = now - self._started, f"downloading {name}"
        if self._has_bar and (self._has_printed or elapsed >= _REPORT_SECONDS):
            width = _terminal_width() - 1
            bar = tqdm.format_meter(done, total, elapsed, width, label[: width - 45], False, "B", True)
            self._write(f"\r{bar:<{width}}")
        elif now - self._printed_at >= _LINE_SECONDS:
            amount = f"{done / 1e6:,.1f} of {total / 1e6:,.1f} MB" if total else "waiting for the hub"
            self._write(f"{label}: {amount} after {elapsed:.0f} s\n")

    def close(self) -> None:
        if self._has_bar and self._has_printed:
            self._write("\n")

    def _write(self, text: str) -> None:
        self._printed_at, self._has_printed = time.monotonic(), True
        with suppress(OSError):  # a closed terminal must not end the download
            print(text, end="", file=sys.stderr, flush=True)


def _terminal_width() -> int:
    try:
        return os.get_terminal_size(sys.stderr.fileno()).columns or 80
    except OSError:
        return 80
