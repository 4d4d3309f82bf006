"""Decode and preprocess images in threads while a network works on earlier images.

This module does not import torch.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import TypeVar

from PIL import Image

from nextscale.jobs.common.runtime.ahead import Load, ahead

R = TypeVar("R")

_MAX_THREADS = 12
"""The maximum number of decoding threads per worker.

More threads would only wait for the GIL. To decode faster, let several workers share a GPU.
"""


@dataclass(frozen=True)
class LazyImage:
    """An image that is not decoded until its `load` function is called."""

    load: Callable[[], Image.Image]
    pixels: int = 0
    """The image's number of pixels, or 0 if unknown. Fewer images are decoded ahead if they are large."""


AnyImage = Image.Image | LazyImage


def decoding_threads(on_gpu: bool) -> int:
    """Return the number of image decoding threads for a worker.

    Without a GPU it is 1, because every core already runs its own worker.
    """
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, min(cores - 1, _MAX_THREADS)) if on_gpu else 1


def prepare_ahead(
    images: Iterable[AnyImage], prepare: Callable[[Image.Image], R], count: int, on_gpu: bool
) -> Iterator[R]:
    """Yield `prepare(image)` for each image in order, decoding and preparing up to `count` images ahead.

    An error is raised when the result of the failed image is due.
    """

    def work(image: AnyImage) -> R:
        return prepare(image.load() if isinstance(image, LazyImage) else image)

    def load(image: AnyImage) -> Load:
        return Load(1, 3 * (image.pixels if isinstance(image, LazyImage) else image.width * image.height))

    return ahead(images, work, load, count, decoding_threads(on_gpu))
