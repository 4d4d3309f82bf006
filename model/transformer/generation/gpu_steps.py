"""Define the form of a layer with which generation launches fewer kernels on a GPU.

A step of a small model is limited by its kernel launches. This form computes what the plain one does, up to
rounding. A CPU does not use it, because it would only spend more time on copies.

Shapes: T positions of a step, E hidden width, H heads, G key and value heads, X = H + G, D width of a head,
F = D / 2.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import torch
from torch import Tensor

from nextscale.model.transformer.network.decoder import Decoder, DecoderLayer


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
