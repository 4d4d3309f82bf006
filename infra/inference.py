"""The recipe's section `inference`, which every job is told."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from nextscale.infra.gpu_presence import may_have_gpu
from nextscale.infra.section import Section


class Inference(Section):
    """Batch inference over records: encoders, reward models, and the tokenizer during extraction.

    These settings change speed, memory and rounding. None is part of a fingerprint, so an interrupted run can
    resume with other values.
    """

    device: Literal["auto", "cpu", "cuda"] | None = None
    """Null: the recipe's `device`. Extraction, RAFT, `vlm` and plug-ins have settings of their own."""
    batch_size: int | None = Field(default=None, ge=1, le=4096)
    """Records per forward pass. Null: chosen for the network and the device. For extraction and RAFT it is
    only an upper limit. It is halved when a GPU runs out of memory."""
    precision: Literal["auto", "fp32", "bf16"] = "auto"
    """`auto`: bf16 on GPUs that support it, else fp32. Quantisers and heads always compute in fp32."""
    workers: int | None = Field(default=None, ge=1)
    """Parallel workers per stage. Null: as many as fit the GPUs; on CPUs, one per core if memory allows."""
    gpus_per_worker: float = Field(default=1.0, gt=0, le=1)
    """GPUs per worker with `cuda`; below 1, workers share a GPU."""

    @property
    def wants_gpu(self) -> bool:
        """Whether a GPU is asked for, or would be taken and this machine has one."""
        return self.device == "cuda" or (self.device == "auto" and may_have_gpu())

    @property
    def gpus(self) -> float | None:
        """GPUs for each worker, as `Resources` has them."""
        return {"auto": None, "cuda": self.gpus_per_worker}.get(self.device or "cpu", 0.0)
