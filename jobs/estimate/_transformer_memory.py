"""Bytes of the transformer's tensors at their peak, in training and in generation.

Weights are counted on the real modules, with one layer for all. Activations are formulas, which tests hold
against those modules.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import cache, cached_property

from torch import nn

from nextscale.jobs.train._deepspeed import MOST_IN_BUCKET
from nextscale.model._unallocated import unallocated
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer._chunks import POSITIONS_AT_ONCE
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loss import MAX_LOGITS, MAX_LOGITS_GPU
from nextscale.model.transformer.model import NextScaleTransformer

PROMPT_TOKENS = 256
"""Assumed for a text that an image is generated from."""

_MOST_GATHERED = 1e9
"""Weights that ZeRO 3 keeps whole."""
_SCORING_COPIES = 8
"""Of a batch's logits in fp32, from GRPO's loss to its gradient."""


@dataclass(frozen=True)
class Weights:
    """Numbers of a transformer's weights."""

    whole: int
    new: int
    """Those added for images."""
    matrices: int
    """Of the decoder's layers."""


@cache
def weights_of(config: TransformerConfig) -> Weights:
    """Count them without allocating any."""
    model = _with_one_layer(config)
    layer = list(model.model.layers.parameters())
    return Weights(
        whole=_count(*model.parameters()) + (config.layers - 1) * _count(*layer),
        new=_count(*model.new_parameters().values()),
        matrices=config.layers * _count(*(weight for weight in layer if weight.ndim == 2)),
    )


@dataclass(frozen=True)
class Training:
    """What a worker computes that trains the transformer."""

    config: TransformerConfig
    positions: int
    """Of a batch, with padding."""
    frozen: bool = False
    """Whether the weights of the language model are."""
    images_learn: bool = True
    """Whether those added for images learn."""
    rank: int = 0
    """Of a LoRA, or of GRPO's adapter."""
    targets: tuple[str, ...] = ("attention", "feed_forward")
    checkpointing: bool = False
    zero_stage: int | None = 1
    """None without DeepSpeed: every worker has everything, in fp32."""
    offload: bool = False
    muon: bool = False
    workers: int = 1
    batches: int = 1
    """Of each worker in a step."""
    on_gpu: bool = True
    scored: int = 0
    """For GRPO, whose layers are not compiled: the positions whose logits it keeps."""

    @property
    def peak(self) -> float:
        """On the worker's device."""
        layers, config, size = self.config.layers, self.config, self._size
        kept, stream = self.positions * size * self._kept, self.positions * size * config.hidden
        passes = 2 if config.prefix_rank and not self.scored else 1
        held = passes * layers * (stream if self.checkpointing else kept) + 4 * stream
        backward = self.checkpointing * kept + self.positions * size * config.intermediate * 2
        return self.state + max(held + max(backward, self._loss + 2 * stream), self._update)

    @property
    def host(self) -> tuple[float, float]:
        """In main memory: for each worker, and more for the first, which gathers the model to publish it."""
        share = self.learning / self.workers
        checkpoint, offloaded = 12 * share, 18 * share * self.offload
        return checkpoint + offloaded, 4 * self.whole

    @cached_property
    def whole(self) -> int:
        """The number of weights, with the factors of a LoRA."""
        return weights_of(self.config).whole + self._factors

    @cached_property
    def learning(self) -> int:
        """The number of weights that change."""
        weights = weights_of(self.config)
        return self._factors + self.images_learn * weights.new if self.frozen else self.whole

    @property
    def _size(self) -> int:
        return 2 if self.on_gpu and self.zero_stage else 4

    @cached_property
    def _factors(self) -> int:
        if not self.rank:
            return 0
        model = _with_one_layer(self.config)
        before = _count(*model.parameters())
        model.add_lora(self.rank, self.rank, self.targets, seed=0)
        return self.config.layers * (_count(*model.parameters()) - before)

    @property
    def state(self) -> float:
        """Weights, gradients and the optimizer's state, between two batches of a step."""
        size, learning, share = self._size, self.learning, self.learning / self.workers
        if self.zero_stage is None:
            by_muon = self._factors if self.frozen else weights_of(self.config).matrices
            return 4 * self.whole + 12 * learning - 4 * by_muon * self.muon
        weights, sharded = size * self.whole, (4 if self.offload else 16) * share
        bucket = min(learning, MOST_IN_BUCKET)
        if self.workers > 1:
            bucket = max(self._largest, min(learning // 8, bucket))
        if self.zero_stage == 3:
            gathered = min(self.whole, _MOST_GATHERED + self._head_rows * self.config.hidden)
            return weights / self.workers + size * gathered + sharded + 14 * bucket
        if self.workers == 1 and self.zero_stage == 1 and not self.offload:
            return weights + sharded  # nothing is reduced
        # Two buckets and a flat copy: in bf16 with one more in fp32, or all in fp32.
        if self.zero_stage == 2:
            return weights + sharded + 10 * bucket
        return weights + sharded + 12 * bucket + 4 * learning * (self.batches > 1 and self.workers > 1)

    @property
    def _largest(self) -> int:
        """Numbers of the largest tensor that learns."""
        config = self.config
        stacked = 2 * config.experts // config.active_experts if config.experts else 1  # with their gates
        rows = max(config.text_vocabulary, stacked * config.intermediate)
        return config.hidden * max(self.images_learn * config.codebook_size, (not self.frozen) * rows)

    @property
    def _update(self) -> float:
        """What the optimizer's step needs besides."""
        is_reduced = self.zero_stage in (2, 3) or (self.zero_stage == 1 and self.workers > 1)
        return 4 * self.learning / self.workers * (is_reduced and not self.offload)

    @property
    def _kept(self) -> int:
        """Numbers that a layer keeps of a position for the backward pass."""
        config, is_compiled = self.config, self.on_gpu and not self.scored
        stream, wide = config.hidden, config.intermediate
        queries, keys = config.heads * config.head_width, config.kv_heads * config.head_width
        kept = 2 * (stream + queries + keys + wide) + config.qk_norm * (queries + keys)
        # A projection keeps its input only if something in it learns.
        learning = ("attention", "feed_forward") if not self.frozen else self.targets if self.rank else ()
        kept += stream * ("attention" in learning) + (stream + wide) * ("feed_forward" in learning)
        kept += 7 * self.rank + 2 * config.active_experts * stream
        if not is_compiled:
            kept += wide + queries * ("attention" in learning)
        return kept

    @property
    def _head_rows(self) -> int:
        return self.config.text_vocabulary + self.config.codebook_size + 2

    @property
    def _loss(self) -> float:
        """Logits, a piece at a time, and the gradients of the heads."""
        config = self.config
        if self.scored:
            return _SCORING_COPIES * 4 * self.scored * config.codebook_size
        logits = min(self.positions * self._head_rows, MAX_LOGITS_GPU if self.on_gpu else MAX_LOGITS)
        rows = self.images_learn * (config.codebook_size + 2) if self.frozen else self._head_rows
        pieces = 2 if logits == self.positions * self._head_rows else 3
        rounded, gradients = 2 * (self._size == 2), rows * config.hidden
        # The gradients get their copies in bf16 after the last piece.
        during, after = (4 * pieces + rounded) * logits, 4 * logits + rounded * (logits + gradients)
        return 4 * gradients + max(during, after)


def generating(config: TransformerConfig, schedule: ScaleSchedule, rows: int) -> float:
    """In bf16, without weights: the cache and the finest scale's activations. Guidance doubles the `rows`."""
    keys, finest = config.kv_heads * config.head_width, rows * schedule.lengths[-1]
    cached = 2 * config.layers * keys * rows * (PROMPT_TOKENS + schedule.tokens)
    layer = min(finest, POSITIONS_AT_ONCE) * (3 * config.intermediate + 6 * config.hidden)
    return 2 * (cached + layer + finest * config.hidden)


def _with_one_layer(config: TransformerConfig) -> NextScaleTransformer:
    with unallocated():
        return NextScaleTransformer(replace(config, layers=1))


def _count(*weights: nn.Parameter) -> int:
    return sum(weight.numel() for weight in weights)
