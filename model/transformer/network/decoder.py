"""Implement the decoder of Qwen2.5, Qwen3 and Llama, with grouped-query attention, RMSNorm and SwiGLU.

Parameters are named as in transformers, so that its checkpoints load unchanged. The caller passes in
positions as RoPE cosines and sines, and the masking as an attention function.

Shapes: T positions of a pack or of a generation step, P a subset of them, E hidden width, H heads, G key and
value heads, D width of a head, K active experts, A choices for each.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property, partial
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.functional import silu
from torch.utils.checkpoint import checkpoint

from nextscale.model.autocast import cast_for_autocast
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.adapter import AdaptedLinear, adapted
from nextscale.model.transformer.network.attention import Attend
from nextscale.model.transformer.network.cpu_training import IN_LOSS, Normalisation, in_loss, trains_on_cpu
from nextscale.model.transformer.network.experts import Experts
from nextscale.model.transformer.network.kernels import compiled_for_any_length
from nextscale.model.transformer.network.token_rows import TextEmbedding
from nextscale.model.transformer.sequence.positions import rotate_both

Rotation = tuple[Tensor, Tensor]
"""The RoPE cosines and sines of all positions, [T, D] each."""
DecoderInputs = tuple[Tensor, Rotation, Attend]
"""The embeddings [T, E] of a pack, its rotation and its attention function."""
Pieces = tuple[Callable[..., Any], Callable[..., Any]]
"""The two functions that compute a layer before and after its attention, possibly compiled."""
Routed = tuple[Tensor, Tensor | None]
"""A layer's output [T, E] and its router's probabilities [T, K, A], which are None for a dense layer."""


def _linear(config: TransformerConfig, inputs: int, outputs: int, bias: bool = True) -> nn.Linear:
    if config.prefix_rank:
        return AdaptedLinear(inputs, outputs, config.prefix_rank, bias)
    return nn.Linear(inputs, outputs, bias)


class _RMSNorm(nn.RMSNorm):
    """An RMSNorm that computes in the dtype of its weight, and returns autocast's dtype if autocast is on.

    Autocast alone would return fp32. Queries, keys, experts and the loss take their dtype from a norm's
    result, so they would all stay in fp32.
    """

    def forward(self, x: Tensor) -> Tensor:
        x = x.to(self.weight.dtype)
        result: Tensor = (
            Normalisation.apply(x, self.weight, self.eps) if trains_on_cpu(x) else super().forward(x)
        )
        return cast_for_autocast(result)


class SelfAttention(nn.Module):
    """The query, key, value and output projections of one layer. Attention itself is computed elsewhere."""

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        self.head_width = config.head_width
        wide, narrow = config.heads * config.head_width, config.kv_heads * config.head_width
        bias = config.attention_bias != "none"
        self.q_proj = _linear(config, config.hidden, wide, bias)
        self.k_proj = _linear(config, config.hidden, narrow, bias)
        self.v_proj = _linear(config, config.hidden, narrow, bias)
        self.o_proj = _linear(config, wide, config.hidden, bias=config.attention_bias == "all")
        norm = _RMSNorm if config.qk_norm else nn.Identity
        self.q_norm = norm(config.head_width, config.norm_epsilon)
        self.k_norm = norm(config.head_width, config.norm_epsilon)

    def forward(self, x_TE: Tensor, cos_TD: Tensor, sin_TD: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Project hidden states to queries [T, H, D], keys and values [T, G, D], with RoPE applied."""
        heads = (-1, self.head_width)
        queries_THD = self.q_norm(self.q_proj(x_TE).unflatten(-1, heads))
        keys_TGD = self.k_norm(self.k_proj(x_TE).unflatten(-1, heads))
        return *rotate_both(queries_THD, keys_TGD, cos_TD, sin_TD), self.v_proj(x_TE).unflatten(-1, heads)


class FeedForward(nn.Module):
    """The dense SwiGLU feed-forward network of a decoder layer."""

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        self.gate_proj = _linear(config, config.hidden, config.intermediate, bias=False)
        self.up_proj = _linear(config, config.hidden, config.intermediate, bias=False)
        self.down_proj = _linear(config, config.intermediate, config.hidden, bias=False)

    def forward(self, x_TE: Tensor) -> Routed:
        """Apply SwiGLU, and return the output [T, E] with None in place of router probabilities."""
        gates, values = self.gate_proj(x_TE), self.up_proj(x_TE)
        gated = silu(gates) * values if torch.is_grad_enabled() else silu(gates, inplace=True).mul_(values)
        return self.down_proj(gated), None


class DecoderLayer(nn.Module):
    """One pre-norm transformer layer: attention and then a feed-forward network, each with a residual."""

    def __init__(self, config: TransformerConfig, layer: int) -> None:
        super().__init__()
        self.layer = layer
        self.self_attn = SelfAttention(config)
        self.mlp = Experts(config) if config.experts else FeedForward(config)
        self.input_layernorm = _RMSNorm(config.hidden, config.norm_epsilon)
        self.post_attention_layernorm = _RMSNorm(config.hidden, config.norm_epsilon)

    def forward(
        self,
        x_TE: Tensor,
        rotation: Rotation,
        attend: Attend,
        pieces: Pieces | None = None,
        wanted_P: Tensor | None = None,
    ) -> Routed:
        """Run the layer, and return its output [T, E] and any router probabilities.

        With `wanted_P`, only those positions are computed after attention, giving [P, E]. `pieces` replaces
        `project` and `combine`, for example with compiled versions.
        """
        project, combine = pieces or (DecoderLayer.project, DecoderLayer.combine)
        mixed_THD = attend(self.layer, *project(self, x_TE, *rotation))
        if wanted_P is not None:
            x_TE, mixed_THD = x_TE.index_select(0, wanted_P), mixed_THD.index_select(0, wanted_P)
        result: Routed = combine(self, x_TE, mixed_THD.flatten(1))
        return result

    def project(self, x_TE: Tensor, cos_TD: Tensor, sin_TD: Tensor) -> tuple[Tensor, Tensor, Tensor]:
        """Run the layer up to its attention, and return queries [T, H, D], keys and values [T, G, D]."""
        heads: tuple[Tensor, Tensor, Tensor] = self.self_attn(self.input_layernorm(x_TE), cos_TD, sin_TD)
        return heads

    def combine(self, x_TE: Tensor, mixed_TE: Tensor) -> Routed:
        """Run the part of the layer after attention: the output projection and the feed-forward network.

        `mixed_TE` is the attention output of all heads, [T, H * D]. Returns the layer's output [T, E] and any
        router probabilities.
        """
        x_TE = x_TE + self.self_attn.o_proj(mixed_TE)
        added_TE, routing_TKA = self.mlp(self.post_attention_layernorm(x_TE))
        return x_TE + added_TE, routing_TKA


class Decoder(nn.Module):
    """The text embedding, the stack of layers and the final norm, which transformers names `model`."""

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        self.embed_tokens = TextEmbedding(config.text_vocabulary, config.hidden)
        self.layers = nn.ModuleList(DecoderLayer(config, layer) for layer in range(config.layers))
        self.norm = _RMSNorm(config.hidden, config.norm_epsilon)
        self.checkpointed_layers = 0
        self.pieces: Pieces | None = None

    def set_checkpointing(self, enabled: bool, kept_layers: int = 0) -> None:
        """Turn gradient checkpointing on or off, for all layers but the last `kept_layers`.

        Only the layers' inputs are kept, and the backward pass repeats their forward pass. This saves memory
        for a third more compute. Losses and gradients stay the same.
        """
        self.checkpointed_layers = max(0, len(self.layers) - kept_layers) if enabled else 0

    def set_compilation(self, enabled: bool) -> None:
        """Turn `torch.compile` on or off for the parts of each layer before and after attention.

        The compiler runs once for several positions, once for a single position, and again for gradients. The
        result serves every layer, every scale, and packs and prompts of any length.
        """
        self.pieces = self._compiled_pieces if enabled else None

    @cached_property
    def _compiled_pieces(self) -> Pieces:
        return compiled_for_any_length(DecoderLayer.project), compiled_for_any_length(DecoderLayer.combine)

    def forward(
        self,
        x_TE: Tensor,
        rotation: Rotation,
        attend: Attend,
        note: Callable[[Tensor], None] | None = None,
        wanted_P: Tensor | None = None,
    ) -> Tensor:
        """Run all layers and the final norm on embedded inputs [T, E], and return the hidden states [T, E].

        `note` is called with the probabilities [T, K, A] of each router, only once even if its layer is
        recomputed. With `wanted_P`, the result is [P, E], and the last layer skips the work that only other
        positions would need.
        """
        for number, layer in enumerate(self.layers):
            inputs = x_TE, rotation, attend, self.pieces, wanted_P if layer is self.layers[-1] else None
            if number < self.checkpointed_layers and torch.is_grad_enabled():
                contexts = partial(_checkpoint_contexts, layer)
                x_TE, routing_TKA = checkpoint(layer, *inputs, use_reentrant=False, context_fn=contexts)
            else:
                x_TE, routing_TKA = layer(*inputs)
            if note and routing_TKA is not None:
                note(routing_TKA)
        result_TE: Tensor = self.norm(x_TE)
        return result_TE


def _checkpoint_contexts(
    layer: nn.Module,
) -> tuple[AbstractContextManager[None], AbstractContextManager[None]]:
    """Return the forward and recomputation context managers for gradient checkpointing's `context_fn`.

    The second restores two switches to their values in the forward pass: whether the layer's low-rank adapter
    is on, and whether the CPU training kernels are enabled (`IN_LOSS`).
    """
    is_on, is_in_loss = any(getattr(part, "is_on", False) for part in layer.modules()), IN_LOSS.get()

    @contextmanager
    def as_now() -> Iterator[None]:
        with adapted(layer, is_on), in_loss(is_in_loss):
            yield

    return nullcontext(), as_now()
