"""Decode and preprocess images in threads while a network works on earlier images.

This module does not import torch.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from PIL import Image

from nextscale.jobs.common.runtime.ahead import MOST_BYTES, Load, ahead

_MAX_THREADS = 12
"""The maximum number of decoding threads per worker.

More threads would only wait for the GIL. To decode faster, let several workers share a GPU.
"""

_PREPARED_BYTES = 2 << 20
"""The size that a large image counts for once it is resized for a network."""


@dataclass(frozen=True)
class LazyImage:
    """An image that is not decoded until its `load` function is called."""

    load: Callable[[], Image.Image]
    pixels: int = 0
    """The image's number of pixels, or 0 if unknown. Fewer images are decoded at once if they are large."""


AnyImage = Image.Image | LazyImage


def decoding_threads(on_gpu: bool) -> int:
    """Return the number of image decoding threads for a worker.

    Without a GPU it is 1, because every core already runs its own worker.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, min(cores - 1, _MAX_THREADS)) if on_gpu else 1


def prepare_ahead[R](
    images: Iterable[AnyImage], prepare: Callable[[Image.Image], R], count: int, on_gpu: bool
) -> Iterator[R]:
    """Yield `prepare(image)` for each image in order, decoding and preparing up to `count` images ahead.

    An error is raised when the result of the failed image is due.
    """
    budget = DecodingBudget()

    def work(image: AnyImage) -> R:
        if not isinstance(image, LazyImage):
            return prepare(image)
        with budget.reserve(3 * image.pixels):
            return prepare(image.load())

    def load(image: AnyImage) -> Load:
        if isinstance(image, LazyImage):
            return Load(1, min(3 * image.pixels, _PREPARED_BYTES))
        return Load(1, 3 * image.width * image.height)

    return ahead(images, work, load, count, decoding_threads(on_gpu))


class DecodingBudget:
    """A limit of `MOST_BYTES` on the images that threads decode at once. A larger image is decoded alone."""

    def __init__(self) -> None:
        self._used, self._freed = 0, threading.Condition()

    @contextmanager
    def reserve(self, size: int) -> Iterator[None]:
        """Wait until `size` bytes are free, and hold them within a `with` block."""
        with self._freed:
            self._freed.wait_for(lambda: not self._used or self._used + size <= MOST_BYTES)
            self._used += size
        try:
            yield
        finally:
            with self._freed:
                self._used -= size
                self._freed.notify_all()
