"""Define the types and helpers that the GPU and host memory estimates of all jobs share."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import torch
from pydantic import BaseModel

from nextscale.infra.config.section import Section
from nextscale.infra.hardware.precision import choose_precision
from nextscale.jobs.plan.estimate.gpu_cards import Hardware
from nextscale.jobs.plan.estimate.network_sizes import shapes_of, tokenizer_shapes
from nextscale.jobs.recipe import Recipe
from nextscale.model.levels import Level
from nextscale.model.memory import GIB
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig

USABLE = 0.9
"""The fraction of a GPU's memory that settings are chosen to fill. The rest allows for fragmentation."""

CUDA_GIB, NCCL_GIB, PROCESS_GIB = 0.75, 1.0, 3.0
"""The assumed fixed overheads, in GiB.

They are CUDA's context and libraries on a GPU, NCCL's buffers on a GPU, and a torch process on its host.
"""

Changes = Mapping[str, Any]
"""Overrides for one section of the recipe, as values by their dotted keys."""


@dataclass(frozen=True)
class Need:
    """A job's peak memory on each GPU and on its host, in GiB."""

    gpu: float
    host: float
    """The peak main memory of all the job's processes on one GPU host, in GiB."""


@dataclass(frozen=True)
class Load:
    """A memory estimator for one kind of process in a job, with the settings that can reduce its memory."""

    need: Callable[[Any], Need]
    """A function that returns the job's peak GPU and host memory for given settings.

    Its argument is the recipe section in the field `section`, or a modified copy of it.
    """
    section: BaseModel = field(default_factory=Section)
    where: str = ""
    """The dotted recipe key of the section whose settings determine this job's memory use."""
    attribute: str = ""
    """The name of the field of the job's settings that holds the recipe section with the memory options.

    It is needed if there are `defaults`, because the chosen values are written back to that field.
    """
    defaults: Sequence[Changes] = ({},)
    """The alternative sets of settings that may be chosen automatically to fit the GPU, fastest first.

    All of them give the same result up to rounding.
    """
    remedies: Sequence[Changes] = ()
    """Further changes that the user could make to save memory, least intrusive first."""
    role: str = ""
    """The name of this kind of process, such as `rollouts`, if the job has several kinds."""


@dataclass(frozen=True)
class Setup:
    """A recipe together with the hardware that it will run on, as the input of memory estimates.

    The network configurations raise a `UserError` if a model's files are unavailable.
    """

    recipe: Recipe
    hardware: Hardware

    @property
    def dtype(self) -> torch.dtype:
        """The dtype that the transformer trains in, unless its `gpu_precision` is `fp32`."""
        return self.choose_dtype(self.hardware.allows_fp16)

    @property
    def generation_dtype(self) -> torch.dtype:
        """The dtype in which evaluations keep the transformer's weights."""
        return torch.float32 if self.recipe.inference.precision == "fp32" else self.dtype

    def choose_dtype(self, allow_fp16: bool) -> torch.dtype:
        """Return the dtype in which the GPUs run a network, given whether the network is safe in fp16."""
        dtype: torch.dtype = getattr(torch, choose_precision(self.hardware.card.capability, allow_fp16))
        return dtype

    @property
    def autocast(self) -> bool:
        """Whether networks with fp32 weights run under autocast, if they must not compute in fp16."""
        return self.choose_dtype(allow_fp16=False) != torch.float32

    @cached_property
    def transformer(self) -> TransformerConfig:
        """The configuration of the recipe's transformer."""
        return shapes_of(self.recipe)

    @cached_property
    def encoder(self) -> TokenizerConfig:
        """The configuration of the image tokenizer that encodes images."""
        return tokenizer_shapes(self.recipe)

    @cached_property
    def decoder(self) -> TokenizerConfig:
        """The configuration of the image tokenizer that decodes images."""
        return tokenizer_shapes(self.recipe, "decoder")

    def workers(self, wanted: int) -> int:
        """Return the number of training workers: `wanted`, capped at the GPU count unless `device: cuda`."""
        return wanted if self.recipe.device == "cuda" else max(1, min(wanted, self.hardware.gpus))

    def of_training(self, peak: float, workers: int, each: float, first: float = 0) -> Need:
        """Convert a training's byte counts to its peak GPU and host memory in GiB, adding fixed overheads.

        Args:
            peak: the peak bytes on each GPU.
            workers: the number of training workers.
            each: the bytes of host memory for each worker.
            first: the additional bytes of host memory for the first worker.
        """
        here = min(workers, self.hardware.gpus_per_host)
        gpu = peak / GIB + CUDA_GIB + NCCL_GIB * (workers > 1)
        return Need(gpu, here * (PROCESS_GIB + each / GIB) + first / GIB)

    def of_batches(
        self, peak: Callable[[int], float], size: int, workers: int | None = 1, gpus_per_worker: float = 1
    ) -> Need:
        """Return the peak memory of inference workers that halve their batch size until it fits on the GPU.

        Args:
            peak: a function that returns one worker's peak bytes for a batch size.
            size: the initial batch size.
            workers: the number of workers, or None for as many as the GPUs hold.
        """
        sharing, hardware = max(1, int(1 / gpus_per_worker)), self.hardware
        for n in halves(size):
            gib = min(sharing, workers or sharing) * (peak(n) / GIB + CUDA_GIB)
            if gib <= USABLE * hardware.card.gib:
                break
        here = sharing * min(hardware.gpus or hardware.gpus_per_host, hardware.gpus_per_host)
        return Need(gib, min(here, workers or here) * PROCESS_GIB)


def largest_schedule(*levels: Level) -> ScaleSchedule:
    """Return the scale schedule that needs the most memory among all schedules of these levels."""
    schedules = (one for level in levels for one in level.schedules())
    return max(schedules, key=lambda one: (one.lengths[-1], one.tokens))


def halves(number: int) -> list[int]:
    """Return a list of the number and its repeated halves, each rounded up, down to 1."""
    return [number, *halves(-(-number // 2))] if number > 1 else [1]
