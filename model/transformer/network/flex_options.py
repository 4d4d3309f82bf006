"""Choose the options with which FlexAttention's kernels fit into a GPU's shared memory.

A kernel keeps tiles of queries, keys and values in shared memory, so its needs grow with the bytes of one
head. torch chose its default tiles for data-centre cards, and does not shrink a tile that is too large: the
kernel then fails at its first launch. `tests/model/kernels` checks these options against each card's limit.
"""

from __future__ import annotations

import torch

_MIN_WIDTH = 16
"""The narrowest head that FlexAttention compiles for."""
_MAX_WIDTH = 256
"""The widest head for which torch has tuned tiles."""
_MAX_HEAD_BYTES = 512
"""The size of the largest head that small tiles fit into 64 KiB: 128 channels in fp32, or 256 in bf16."""

_HOPPER_FORWARD_TILES = {"fwd_BLOCK_M": 64, "fwd_BLOCK_N": 128, "fwd_num_stages": 3, "fwd_num_warps": 4}
"""The tiles for heads of 64 channels in half precision. On an H200, they take half the time of torch's."""
_SMALL_FORWARD_TILES = {"fwd_BLOCK_M": 64, "fwd_BLOCK_N": 32, "fwd_num_stages": 2, "fwd_num_warps": 4}
_SMALL_BACKWARD_TILES = {f"bwd_BLOCK_{side}": 32 for side in ("M1", "N1", "M2", "N2")}


def padded_head_width(width: int) -> int:
    """Return the width to which heads are padded with zeros for FlexAttention: a power of two, at least 16.

    The kernels round their tiles up to a power of two anyway. Padding also serves narrower heads, and leaves
    so few widths that all of them can be tested.
    """
    return max(_MIN_WIDTH, 1 << (width - 1).bit_length())


def choose_kernel_options(
    width: int, dtype: torch.dtype, capability: tuple[int, int]
) -> dict[str, int | str] | None:
    """Return FlexAttention's `kernel_options` for a GPU, or None if the heads are too wide for its kernels.

    torch's default tiles are kept wherever they fit, unless faster ones have been measured.

    Args:
        width: the number of channels of one head, after padding.
        dtype: the dtype of the queries, keys and values.
        capability: the GPU's compute capability, such as (8, 6).
    """
    if width > _MAX_WIDTH:
        return None
    # For fewer than 128 positions, torch would choose its decoding kernel. That kernel puts all queries of a
    # group of heads into one tile, whose size has no limit.
    options: dict[str, int | str] = {"BACKEND": "TRITON"}
    # The A100 has 163 KiB for a block, and the H100 and B200 have 227 KiB. Other cards have 64 to 99 KiB.
    has_large_memory = capability == (8, 0) or capability[0] in (9, 10)
    head_bytes = width * dtype.itemsize
    if capability[0] == 9 and (width, dtype.itemsize) == (64, 2):
        options.update(_HOPPER_FORWARD_TILES)
    if has_large_memory or head_bytes < _MAX_HEAD_BYTES:
        return options
    if head_bytes > _MAX_HEAD_BYTES:
        return None
    options.update(_SMALL_FORWARD_TILES)
    if dtype != torch.float32 and capability >= (8, 0):  # Otherwise torch's backward tiles are the smallest.
        options.update(_SMALL_BACKWARD_TILES)
    return options
