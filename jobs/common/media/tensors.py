"""Convert images to tensors and back, and set the precision and thread count of torch computations.

Image tensors are float32 in [-1, 1].

Shapes: B batch, C = 3 channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import torch

from nextscale.model.devices import compute_dtype as compute_dtype
from nextscale.model.devices import mixed_precision as mixed_precision
from nextscale.model.images.tensors import to_tensor as to_tensor


@contextmanager
def computing_on(threads: int) -> Iterator[None]:
    """Set torch's number of threads inside a `with` block, and restore the previous number afterwards.

    Floating-point sums depend on the number of threads, so a fixed number makes them reproducible.
    """
    before = torch.get_num_threads()
    torch.set_num_threads(threads)
    try:
        yield
    finally:
        torch.set_num_threads(before)
