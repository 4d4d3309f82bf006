"""Reimplement SigLIP2 NaFlex's vision transformer, to load its weights without importing transformers.

The module has the parameters of transformers' `Siglip2VisionModel` without a head, in the same order, and
gives bit-identical results. Importing that class takes longer than importing torch, so this lets a small
model start at once.

Shapes: B batch, N patches, K values of a patch, D width, H heads, E width of a head.
"""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any

from torch import Tensor, nn
from torch.nn.functional import gelu, interpolate, scaled_dot_product_attention

from nextscale.model.tokenizer.config import TokenizerConfig

ACTIVATION = "gelu_pytorch_tanh"
"""The only activation function that this implementation supports, by its name in transformers."""


class Siglip2Vision(nn.Module):
    """The embeddings, encoder and final norm of SigLIP2's vision model, which `VisionTower` calls in turn."""

    def __init__(self, config: TokenizerConfig, patch: int) -> None:
        super().__init__()
        self.embeddings = _Embeddings(config, patch)
        self.encoder = _Encoder(config)
        self.post_layernorm = _norm(config)


class _Embeddings(nn.Module):
    def __init__(self, config: TokenizerConfig, patch: int) -> None:
        super().__init__()
        self.patch_embedding = nn.Linear(3 * patch**2, config.vision_width)
        self.position_embedding = nn.Embedding(config.vision_patches, config.vision_width)


def embed_patches(embeddings: Any, patches_BNK: Tensor, rows: int, columns: int) -> Tensor:
    """Embed a grid of patches, and add the resized position embeddings.

    `embeddings` is our module or that of transformers. Its own method rounds differently from release to
    release, which would change the codes of images.
    """
    table_ND = embeddings.position_embedding.weight
    side = math.isqrt(len(table_ND))
    square_1Dss = table_ND.reshape(side, side, -1).permute(2, 0, 1)[None]
    if not square_1Dss.is_cuda:  # Only CUDA supports antialiasing in half precision.
        square_1Dss = square_1Dss.float()
    # Resumed trainings depend on the order in which the gradients are summed, so resize once per image.
    positions_BND = table_ND.new_empty(*patches_BNK.shape[:2], table_ND.shape[1])
    for number in range(len(patches_BNK)):
        resized_1Drc = interpolate(square_1Dss, (rows, columns), mode="bilinear", antialias=True)
        positions_BND[number] = resized_1Drc[0].flatten(1).T
    embedded_BND: Tensor = embeddings.patch_embedding(patches_BNK.to(table_ND.dtype)) + positions_BND
    return embedded_BND


class _Encoder(nn.Module):
    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        self.layers = nn.ModuleList(_Layer(config) for _ in range(config.vision_layers))

    def forward(self, hidden_BND: Tensor, attention_mask: None) -> SimpleNamespace:  # noqa: ARG002
        for layer in self.layers:
            hidden_BND = layer(hidden_BND)
        return SimpleNamespace(last_hidden_state=hidden_BND)


class _Layer(nn.Module):
    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        width, wide = config.vision_width, config.vision_intermediate
        self._heads = config.vision_heads
        self.layer_norm1 = _norm(config)
        self.self_attn = nn.ModuleDict({f"{x}_proj": nn.Linear(width, width) for x in ("k", "v", "q", "out")})
        self.layer_norm2 = _norm(config)
        self.mlp = nn.ModuleDict({"fc1": nn.Linear(width, wide), "fc2": nn.Linear(wide, width)})

    def forward(self, hidden_BND: Tensor) -> Tensor:
        normed_BND = self.layer_norm1(hidden_BND)
        q_BHNE, k_BHNE, v_BHNE = (
            self.self_attn[f"{x}_proj"](normed_BND).unflatten(-1, (self._heads, -1)).transpose(1, 2)
            for x in "qkv"
        )
        mixed_BHNE = scaled_dot_product_attention(q_BHNE, k_BHNE, v_BHNE, scale=q_BHNE.shape[-1] ** -0.5)
        hidden_BND = hidden_BND + self.self_attn["out_proj"](mixed_BHNE.transpose(1, 2).flatten(2))
        activated = gelu(self.mlp["fc1"](self.layer_norm2(hidden_BND)), approximate="tanh")
        result_BND: Tensor = hidden_BND + self.mlp["fc2"](activated)
        return result_BND


def _norm(config: TokenizerConfig) -> nn.LayerNorm:
    return nn.LayerNorm(config.vision_width, eps=config.vision_norm_eps or 1e-6)
