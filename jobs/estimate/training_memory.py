"""Bytes of a training worker at its peak: the counted activations, and what is stored for each weight."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache

import torch
from torch import Tensor

from nextscale.jobs.estimate import activations
from nextscale.jobs.estimate.activations import Learner, numbers
from nextscale.jobs.train.deepspeed_setup import MOST_IN_BUCKET
from nextscale.model.meta_init import unallocated
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.tokenizer.losses import PatchDiscriminator

_MOST_GATHERED = 1e9
"""Weights that ZeRO 3 keeps whole."""


@dataclass(frozen=True)
class Weights:
    """Numbers of a transformer's weights."""

    whole: int
    learning: int
    matrices: int
    """Of the decoder's layers, that learn."""
    largest: int
    """Of the largest tensor that learns."""
    heads: int


@cache
def weights_of(learner: Learner) -> Weights:
    """Count them on a model with one layer, which stands for all."""
    model = learner.build(1)
    in_layer = set(model.model.layers.parameters())

    def count(is_counted: Callable[[Tensor], bool]) -> int:
        chosen = filter(is_counted, model.parameters())
        return sum(one.numel() * (learner.config.layers if one in in_layer else 1) for one in chosen)

    return Weights(
        whole=count(lambda _: True),
        learning=count(lambda one: one.requires_grad),
        matrices=count(lambda one: one.requires_grad and one.ndim == 2 and one in in_layer),
        largest=max((one.numel() for one in model.parameters() if one.requires_grad), default=0),
        heads=numbers(model.lm_head) + numbers(model.visual_head),
    )


@dataclass(frozen=True)
class TransformerTraining:
    """What a worker computes that trains the transformer."""

    learner: Learner
    positions: int
    """Of a batch, with padding."""
    checkpointing: bool = False
    zero_stage: int | None = 1
    """None without DeepSpeed: every worker has everything, in fp32."""
    offload: bool = False
    muon: bool = False
    workers: int = 1
    batches: int = 1
    """Of each worker in a step."""
    compiled: bool = True
    scored: int = 0
    """For GRPO: the positions whose logits it keeps."""

    @property
    def peak(self) -> float:
        """On the worker's GPU."""
        dtype = torch.bfloat16 if self.zero_stage else torch.float32
        step = activations.transformer_step(
            self.learner, self.positions, self.checkpointing, dtype, self.compiled, self.scored
        )
        is_reduced = self.zero_stage in (2, 3) or (self.zero_stage == 1 and self.workers > 1)
        update = 4 * weights_of(self.learner).learning / self.workers * (is_reduced and not self.offload)
        return self.state + max(step, update)

    @property
    def host(self) -> tuple[float, float]:
        """In main memory: for each worker, and more for the first, which gathers the model to publish it."""
        weights = weights_of(self.learner)
        share = weights.learning / self.workers
        checkpoint, offloaded = 12 * share, 18 * share * self.offload
        return checkpoint + offloaded, 4 * weights.whole

    @property
    def state(self) -> float:
        """Weights, gradients and the optimizer's state, between two batches of a step."""
        weights = weights_of(self.learner)
        whole, learning = weights.whole, weights.learning
        if self.zero_stage is None:
            return 4 * whole + 12 * learning - 4 * weights.matrices * self.muon
        sharded, bucket = (4 if self.offload else 16) * learning / self.workers, min(learning, MOST_IN_BUCKET)
        if self.workers > 1:
            bucket = max(weights.largest, min(learning // 8, bucket))
        if self.zero_stage == 3:
            gathered = min(whole, _MOST_GATHERED + weights.heads)
            return 2 * whole / self.workers + 2 * gathered + sharded + 14 * bucket
        if self.workers == 1 and self.zero_stage == 1 and not self.offload:
            return 2 * whole + sharded  # nothing is reduced
        # Two buckets and a flat copy: in bf16 with one more in fp32, or all in fp32.
        if self.zero_stage == 2:
            return 2 * whole + sharded + 10 * bucket
        return 2 * whole + sharded + 12 * bucket + 4 * learning * (self.batches > 1 and self.workers > 1)


@dataclass(frozen=True)
class TokenizerTraining:
    """What a worker of one of the tokenizer's stages computes."""

    config: TokenizerConfig
    decoder_alone: bool = False
    perceptual: bool = False
    judged: bool = False
    averaged: bool = False
    checkpointing: bool = False
    workers: int = 1
    autocast: bool = True

    def peak(self, schedule: ScaleSchedule, share: int, at_once: int) -> float:
        """In a step with `share` images of a schedule, in micro-batches of `at_once`."""
        step = at_once * activations.tokenizer_step(
            self.config, self.decoder_alone, self.perceptual, self.judged, self.checkpointing, self.autocast
        )
        judging = share * activations.discriminator_step(self.autocast) if self.judged else 0
        images = 3 * share * 3 * 4  # in fp32, with their reconstructions and the gradients of those
        return self.state + schedule.width * schedule.height * (images + max(step, judging))

    @property
    def state(self) -> float:
        """Of weights, gradients, moments and all their copies."""
        tokenizer, whole = activations.outline(self.config), activations.weights(self.config)
        learning = numbers(tokenizer.pixel_decoder) if self.decoder_alone else whole
        teacher = 0 if self.decoder_alone else numbers(tokenizer.semantic_encoder)
        vgg = sum(one.numel() for one in activations.lpips().buffers()) if self.perceptual else 0
        with unallocated():
            judge = numbers(PatchDiscriminator()) if self.judged else 0
        buckets, cast = 4 * (self.workers > 1), 2 * self.autocast
        return (
            4 * ((1 + self.averaged) * whole + teacher + vgg) + (12 + buckets + cast) * learning + 16 * judge
        )
