"""What a job's processes need of a GPU and its host, and what the estimates for all jobs share."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from pydantic import BaseModel

from nextscale.infra.section import Section
from nextscale.jobs.estimate.gpu_cards import Hardware
from nextscale.jobs.estimate.network_sizes import shapes_of, tokenizer_shapes
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.tokenizer.settings import Level
from nextscale.model.memory import GIB
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig

USABLE = 0.9
"""The share of a card that settings are chosen for; the rest is for the allocator's losses."""

CUDA_GIB, NCCL_GIB, PROCESS_GIB = 0.75, 1.0, 3.0
"""Assumed: CUDA's context and libraries and NCCL's buffers on a GPU, and a process with torch on its host."""

Changes = Mapping[str, Any]
"""Values by their dotted keys in a section of the recipe."""


@dataclass(frozen=True)
class Need:
    """GiB at the peak."""

    gpu: float
    host: float
    """Of all processes on a machine with GPUs."""


@dataclass(frozen=True)
class Load:
    """One kind of process of a job."""

    need: Callable[[Any], Need]
    """Of the section, or of a changed copy."""
    section: BaseModel = field(default_factory=Section)
    where: str = ""
    """The section's key in the recipe."""
    attribute: str = ""
    """Its name in the job's settings, if there are `defaults`."""
    defaults: Sequence[Changes] = ({},)
    """Ways to run that give the same result up to rounding, the fastest first."""
    remedies: Sequence[Changes] = ()
    """What the user can change besides, the mildest first."""
    role: str = ""
    """If the job has several kinds."""


@dataclass(frozen=True)
class Setup:
    """A recipe on some hardware. Its sizes raise a `UserError` if a model's files cannot be had."""

    recipe: Recipe
    hardware: Hardware

    @cached_property
    def transformer(self) -> TransformerConfig:
        """Its sizes."""
        return shapes_of(self.recipe)

    @cached_property
    def encoder(self) -> TokenizerConfig:
        """The tokenizer that encodes."""
        return tokenizer_shapes(self.recipe)

    @cached_property
    def decoder(self) -> TokenizerConfig:
        """The tokenizer that decodes."""
        return tokenizer_shapes(self.recipe, "decoder")

    def workers(self, wanted: int) -> int:
        """Of a training. With `device: auto`, there are no more than GPUs."""
        return wanted if self.recipe.device == "cuda" else max(1, min(wanted, self.hardware.gpus))

    def of_training(self, peak: float, workers: int, each: float, first: float = 0) -> Need:
        """From bytes: on a GPU, on the host for each worker, and more there for the first."""
        here = min(workers, self.hardware.gpus_per_host)
        gpu = peak / GIB + CUDA_GIB + NCCL_GIB * (workers > 1)
        return Need(gpu, here * (PROCESS_GIB + each / GIB) + first / GIB)

    def of_batches(
        self, peak: Callable[[int], float], size: int, workers: int | None = 1, gpus_per_worker: float = 1
    ) -> Need:
        """Of processes that halve their batches until they fit.

        Args:
            peak: the bytes of a process for a size of batches.
            workers: None has as many as the GPUs hold.
        """
        sharing, hardware = max(1, int(1 / gpus_per_worker)), self.hardware
        for n in halves(size):
            gib = min(sharing, workers or sharing) * (peak(n) / GIB + CUDA_GIB)
            if gib <= USABLE * hardware.card.gib:
                break
        here = sharing * min(hardware.gpus or hardware.gpus_per_host, hardware.gpus_per_host)
        return Need(gib, min(here, workers or here) * PROCESS_GIB)


def largest(*levels: Level) -> ScaleSchedule:
    """The schedule of these levels that takes the most memory."""
    schedules = (one for level in levels for one in level.schedules())
    return max(schedules, key=lambda one: (one.lengths[-1], one.tokens))


def halves(number: int) -> list[int]:
    """A number, half of it, and so on down to 1; rounded up."""
    return [number, *halves(-(-number // 2))] if number > 1 else [1]
