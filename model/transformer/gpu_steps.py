"""Define the forms of attention and of a layer with which generation launches fewer kernels on a GPU.

A step of a small model is limited by its kernel launches. These forms compute what the plain ones do, up to
rounding. A CPU does not use them, because it would only spend more time on padding and copies.

Shapes: T positions of a pack or a step, B documents, L positions of the longest document, E hidden width, H
heads, G key and value heads, X = H + G, D width of a head, F = D / 2.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.attention import dot_product_attention
from nextscale.model.transformer.decoder import Decoder, DecoderLayer

_MASK_ALIGNMENT = 16
"""The multiple to which documents are padded. torch would copy a mask of another width in every layer."""


class PaddedAttention:
    """An attention function that pads the documents of a pack to one length, and handles them in one call.

    Args:
        spans: the start and the stop of each document in the pack.
        step_T: the pack's steps on the CPU. A position attends to its own step and to earlier steps.
        like: a tensor with the device and the dtype of the queries.
    """

    def __init__(self, spans: Sequence[tuple[int, int]], step_T: Tensor, like: Tensor) -> None:
        starts_B1, stops_B1 = np.array(spans).T[..., None]
        longest = -(-int((stops_B1 - starts_B1).max()) // _MASK_ALIGNMENT) * _MASK_ALIGNMENT
        places_BL = starts_B1 + np.arange(longest)
        # Padding repeats a document's last position, so that no query is masked entirely.
        is_real_BL, places_BL = places_BL < stops_B1, np.minimum(places_BL, stops_B1 - 1)
        steps_BL = step_T.numpy()[places_BL]
        indices = np.stack([places_BL, steps_BL, np.where(is_real_BL, steps_BL, steps_BL.max() + 1)])
        self._places_BL, of_queries_BL, of_keys_BL = copy_to_device(torch.from_numpy(indices), like.device)
        self._real_T = copy_to_device(torch.from_numpy(np.flatnonzero(is_real_BL)), like.device)
        is_later_B1LL = of_keys_BL[:, None, None] > of_queries_BL[:, None, :, None]
        self._mask_B1LL = like.new_zeros(is_later_B1LL.shape).masked_fill_(is_later_B1LL, -torch.inf)

    def __call__(self, _layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Compute attention within each document, [T, heads, D] -> [T, H, D]."""
        q_BLHD, k_BLGD, v_BLGD = (x[self._places_BL] for x in (queries, keys, values))
        return dot_product_attention(q_BLHD, k_BLGD, v_BLGD, self._mask_B1LL).flatten(0, 1)[self._real_T]


@contextmanager
def rotating_together(decoder: Decoder) -> Iterator[None]:
    """Let each layer rotate its queries and keys as one tensor in the block, unless the layers are compiled.

    The block must not compute gradients.
    """
    before = decoder.pieces
    decoder.pieces = before or (_project, DecoderLayer.combine)
    try:
        yield
    finally:
        decoder.pieces = before


def _project(layer: DecoderLayer, x_TE: Tensor, cos_TD: Tensor, sin_TD: Tensor) -> tuple[Tensor, ...]:
    """Compute `DecoderLayer.project`, with 5 operators for RoPE instead of 12."""
    own, x_TE = layer.self_attn, layer.input_layernorm(x_TE)
    q_THD, k_TGD, v_TGD = (
        linear(x_TE).unflatten(-1, (-1, own.head_width)) for linear in (own.q_proj, own.k_proj, own.v_proj)
    )
    both_TXD = torch.cat([own.q_norm(q_THD), own.k_norm(k_TGD)], dim=1)
    rotated_TXD = both_TXD * cos_TD[:, None]
    (first, second), sin_T1F = both_TXD.chunk(2, dim=-1), sin_TD[:, None].chunk(2, dim=-1)[0]
    rotated_first, rotated_second = rotated_TXD.chunk(2, dim=-1)
    rotated_first.addcmul_(second, sin_T1F, value=-1)
    rotated_second.addcmul_(first, sin_T1F)
    return *rotated_TXD.to(both_TXD.dtype).tensor_split([q_THD.shape[1]], dim=1), v_TGD
