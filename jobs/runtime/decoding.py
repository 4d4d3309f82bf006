"""Images that are decoded and prepared in threads while a network works on earlier ones. Loads no torch."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import TypeVar

from PIL import Image

from nextscale.jobs.runtime.ahead import Load, ahead

R = TypeVar("R")

_MOST_THREADS = 12
"""More would wait for the interpreter's lock; workers that share a GPU go further."""


@dataclass(frozen=True)
class LazyImage:
    """An image that is still to be decoded."""

    load: Callable[[], Image.Image]
    pixels: int = 0
    """How many it will have, if that is known: large images are decoded fewer at a time."""


AnyImage = Image.Image | LazyImage


def decoding_threads(on_gpu: bool) -> int:
    """How many threads feed a worker. Without a GPU, every core has a worker of its own."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    return max(1, min(cores - 1, _MOST_THREADS)) if on_gpu else 1


def prepared_ahead(
    images: Iterable[AnyImage], prepare: Callable[[Image.Image], R], count: int, on_gpu: bool
) -> Iterator[R]:
    """`prepare` of each image, in order, up to `count` images ahead. Errors are raised in their turn."""

    def work(image: AnyImage) -> R:
        return prepare(image.load() if isinstance(image, LazyImage) else image)

    def load(image: AnyImage) -> Load:
        return Load(1, 3 * (image.pixels if isinstance(image, LazyImage) else image.width * image.height))

    return ahead(images, work, load, count, decoding_threads(on_gpu))
