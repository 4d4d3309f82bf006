"""Estimate a training worker's peak memory: measured activations plus weights and optimizer state."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

import torch
from torch import Tensor

from nextscale.jobs.common.training.optimizers.deepspeed_setup import MOST_IN_BUCKET, MOST_IN_LONE_BUCKET
from nextscale.jobs.common.training.optimizers.settings import ADAMW, OPTIMIZERS
from nextscale.jobs.plan.estimate import activations
from nextscale.jobs.plan.estimate.activations import Learner, count_parameters
from nextscale.model.meta_init import init_on_meta
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.tokenizer.losses import PatchDiscriminator

_MOST_GATHERED = 1e9
"""The maximum number of parameters that ZeRO 3 keeps gathered on a worker at once."""


@dataclass(frozen=True)
class ParameterCounts:
    """The parameter counts of a transformer: total, trainable, and subsets that affect training memory."""

    whole: int
    learning: int
    matrices: int
    """The number of trainable parameters in the weight matrices of the decoder layers."""
    largest: int
    """The number of parameters in the largest trainable tensor."""
    heads: int


@cache
def count_transformer_parameters(learner: Learner) -> ParameterCounts:
    """Count a transformer's parameters by building it with one layer and multiplying by the layer count."""
    model = learner.build(1)
    in_layer = set(model.model.layers.parameters())

    def count(is_counted: Callable[[Tensor], bool]) -> int:
        chosen = filter(is_counted, model.parameters())
        return sum(one.numel() * (learner.config.layers if one in in_layer else 1) for one in chosen)

    return ParameterCounts(
        whole=count(lambda _: True),
        learning=count(lambda one: one.requires_grad),
        matrices=count(lambda one: one.requires_grad and one.ndim == 2 and one in in_layer),
        largest=max((one.numel() for one in model.parameters() if one.requires_grad), default=0),
        heads=count_parameters(model.lm_head) + count_parameters(model.visual_head),
    )


@dataclass(frozen=True)
class TransformerTraining:
    """The settings of a transformer training that determine one worker's memory use."""

    learner: Learner
    positions: int
    """The number of token positions in a batch, including padding."""
    checkpointing: bool = False
    zero_stage: int | None = 1
    """The ZeRO stage, or None without DeepSpeed, where every worker holds the full state in fp32."""
    offload: bool = False
    optimizer: str = ADAMW
    workers: int = 1
    batches: int = 1
    """The number of batches that each worker accumulates in one step."""
    compiled: bool = True
    scored: int = 0
    """The number of positions whose logits GRPO keeps, or 0 for other trainings."""
    dtype: torch.dtype = torch.bfloat16
    """The dtype that the worker computes in."""
    bucketed: bool = False
    """Whether attention is `BucketedAttention`, which keeps more tensors than FlexAttention."""

    @property
    def peak(self) -> float:
        """The peak bytes on the worker's GPU."""
        stored = self.dtype if self.zero_stage else torch.float32
        autocast = stored != self.dtype
        step = activations.transformer_step(
            self.learner,
            self.positions,
            self.checkpointing,
            stored,
            self.compiled,
            self.scored,
            autocast,
            self.bucketed,
        )
        is_reduced = self.zero_stage is not None and not self._needs_no_buckets
        update = (
            4
            * count_transformer_parameters(self.learner).learning
            / self.workers
            * (is_reduced and not self.offload)
        )
        return self.state + max(step, update)

    @property
    def _needs_no_buckets(self) -> bool:
        """Whether DeepSpeed chooses its `BF16_Optimizer`, which has no buffers for gradient reduction."""
        return (
            self.workers == 1 and self.zero_stage == 1 and self.dtype == torch.bfloat16 and not self.offload
        )

    @property
    def host(self) -> tuple[float, float]:
        """The bytes of main memory for each worker, and the extra bytes for the first worker.

        The first worker gathers the whole model to publish it.
        """
        weights = count_transformer_parameters(self.learner)
        share = weights.learning / self.workers
        checkpoint, offloaded = 12 * share, 18 * share * self.offload
        return checkpoint + offloaded, 4 * weights.whole

    @property
    def state(self) -> float:
        """The GPU bytes of weights, gradients and optimizer state, between two batches of a step."""
        weights = count_transformer_parameters(self.learner)
        whole, learning = weights.whole, weights.learning
        if self.zero_stage is None:
            spec = OPTIMIZERS[self.optimizer]
            own = weights.matrices if spec.matrices_only else learning
            return 4 * (
                whole + learning + len(spec.state) * own + len(OPTIMIZERS[ADAMW].state) * (learning - own)
            )
        sharded, bucket = (4 if self.offload else 16) * learning / self.workers, min(learning, MOST_IN_BUCKET)
        size = self.dtype.itemsize
        if self.workers > 1 and self.dtype != torch.float32:
            bucket = max(weights.largest, min(learning // 8, bucket))
        if self.zero_stage == 3:
            gathered = min(whole, _MOST_GATHERED + weights.heads)
            return size * (whole / self.workers + gathered) + sharded + 14 * bucket
        if self._needs_no_buckets:
            return 2 * whole + sharded
        if self.dtype == torch.float32:
            # Reduction does not overlap the backward pass, so one bucket is enough, and ZeRO 1 keeps all
            # gradients until the step ends.
            return (
                4 * whole + sharded + 4 * bucket + 4 * learning * (self.zero_stage == 1 and self.workers > 1)
            )
        if self.dtype == torch.float16 and self.workers == 1:
            # The same holds for a single worker in fp16, whose bucket is in fp16 under ZeRO 2.
            return (
                2 * whole
                + sharded
                + (4 * min(bucket, MOST_IN_LONE_BUCKET) if self.zero_stage == 1 else 6 * bucket)
            )
        # Gradient reduction needs two buckets and a flat copy. ZeRO 2 has them in half precision with one
        # more copy in fp32, and ZeRO 1 has them all in fp32.
        if self.zero_stage == 2:
            return 2 * whole + sharded + 10 * bucket
        return 2 * whole + sharded + 12 * bucket + 4 * learning * (self.batches > 1 and self.workers > 1)


@dataclass(frozen=True)
class TokenizerTraining:
    """The settings of an image tokenizer's training stage that determine one worker's memory use."""

    config: TokenizerConfig
    decoder_alone: bool = False
    perceptual: bool = False
    judged: bool = False
    averaged: bool = False
    checkpointing: bool = False
    workers: int = 1
    autocast: bool = True

    def peak(self, schedule: ScaleSchedule, share: int, at_once: int) -> float:
        """Return the peak GPU bytes of a step of `share` images per worker, `at_once` per micro-batch."""
        step = at_once * activations.tokenizer_step(
            self.config, self.decoder_alone, self.perceptual, self.judged, self.checkpointing, self.autocast
        )
        judging = share * activations.discriminator_step(self.autocast) if self.judged else 0
        # Per pixel, the images, their reconstructions and the reconstructions' gradients are held in fp32.
        images = 3 * share * 3 * 4
        return self.state + schedule.width * schedule.height * (images + max(step, judging))

    @property
    def state(self) -> float:
        """The GPU bytes of weights, gradients and optimizer state, including all their copies."""
        tokenizer, whole = activations.outline(self.config), activations.weights(self.config)
        learning = count_parameters(tokenizer.pixel_decoder) if self.decoder_alone else whole
        teacher = 0 if self.decoder_alone else count_parameters(tokenizer.semantic_encoder)
        vgg = sum(one.numel() for one in activations.lpips().buffers()) if self.perceptual else 0
        with init_on_meta():
            judge = count_parameters(PatchDiscriminator()) if self.judged else 0
        buckets, cast = 4 * (self.workers > 1), 2 * self.autocast
        return (
            4 * ((1 + self.averaged) * whole + teacher + vgg) + (12 + buckets + cast) * learning + 16 * judge
        )
