"""Stable argsort functions that are fast on any processor, built on numpy's radix sort for 16-bit integers.

The speed of numpy's other sorts depends on the processor. On some, they are slower with AVX-512 than without.

Shapes: N items to sort.
"""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from nextscale.jobs.pack.records import Floats, Ints, Keys


def order_of(owner_N: npt.NDArray[Any], count: int) -> Ints:
    """Return the indices that stably sort integers in the range 0 to `count` (exclusive)."""
    return np.argsort(owner_N.astype(np.uint16) if count <= 1 << 16 else owner_N, kind="stable")


def order_of_keys(keys_N: Keys) -> Ints:
    """Return the indices that stably sort unsigned 64-bit keys."""
    words_N4 = keys_N.astype("<u8").view("<u2").reshape(-1, 4)
    order_N = np.argsort(words_N4[:, 1], kind="stable")
    for word in (2, 3):
        order_N = order_N.take(np.argsort(words_N4[:, word].take(order_N), kind="stable"))
    found_N = keys_N.take(order_N)
    if (found_N[1:] < found_N[:-1]).any():  # two keys differ only in their lowest 16 bits
        return np.argsort(keys_N, kind="stable")
    return order_N


def order_of_numbers(numbers_N: Floats) -> Ints:
    """Return the indices that stably sort floating-point numbers."""
    # Their bits sort like integers once all bits of negative numbers, and the sign bit of the others, are
    # flipped. Adding zero makes negative zero positive.
    bits_N = (numbers_N + 0.0).view(np.int64)
    flipped_N = (bits_N >> 63).view(np.uint64) | np.uint64(1 << 63)
    return order_of_keys(bits_N.view(np.uint64) ^ flipped_N)
