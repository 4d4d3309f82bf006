"""Print the memory that attention's kernels need: `attention_memory.py LIBRARY CASE...`.

Each case is a JSON object with the arguments of `measure_attention`.

Shapes: T positions of a pack, H heads, D width of a head.
"""

from __future__ import annotations

import json
import sys
from contextlib import nullcontext
from unittest.mock import patch

import torch
from documents import CONFIG, text
from fake_gpu import CARDS, allocate_memory, fake_gpu, move_to_gpu

from nextscale.model.transformer.network import attention
from nextscale.model.transformer.sequence.layout import pack


def allocate_attention(tuner, config):
    """Return the memory of a FlexAttention kernel, or None for the pointwise kernels around it."""
    return allocate_memory(tuner, config) if "_tem_" in tuner.inductor_meta["kernel_name"] else None


def measure_attention(library, capability, dtype, width, heads=(4, 2), lengths=(1024,), defaults=False):
    """Return the memory of each FlexAttention kernel in the forward and backward passes over some packs.

    Args:
        heads: the numbers of query heads, and of key and value heads.
        lengths: the length of each pack. The kernels are compiled for any length.
        defaults: whether to use torch's options instead of ours.
    """
    batches = [pack([[text(50)]], CONFIG, length) for length in lengths]
    options = patch.object(attention, "choose_kernel_options", lambda *_: {}) if defaults else nullcontext()
    # Without FlexAttention, torch would ask cuDNN which kernel to use, and the fake GPU has no cuDNN.
    dense = patch.object(attention, "dot_product_attention", lambda q, k, v, _: q + k.sum() + v.sum())
    with fake_gpu(library, CARDS[capability], allocate_attention) as kernels, options, dense:
        for batch, length in zip(batches, lengths, strict=True):
            attend = attention.FlexPackedAttention(move_to_gpu(batch))
            inputs = [
                torch.empty(
                    length, count, width, dtype=getattr(torch, dtype), device="cuda", requires_grad=True
                )
                for count in (heads[0], heads[1], heads[1])
            ]
            mixed_THD = attend(0, *inputs)
            torch.autograd.grad(mixed_THD, inputs, torch.empty_like(inputs[0]))
    return [kernel for kernel in kernels if kernel]


if __name__ == "__main__":
    print(json.dumps([measure_attention(sys.argv[1], **json.loads(case)) for case in sys.argv[2:]]))
