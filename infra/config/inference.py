"""Define the recipe section `inference`, which every job receives as part of its `JobSpec`."""

from __future__ import annotations

from typing import Literal

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.infra.hardware.gpu_presence import may_have_gpu


class Inference(Section):
    """The settings for frozen networks: encoders, reward models, a local VLM and the image tokenizer.

    These settings affect speed, memory and rounding. They are not part of any fingerprint, so an interrupted
    run can resume with other values.
    """

    device: Literal["auto", "cpu", "cuda"] | None = None
    """The device for batch inference. Null uses the recipe's `device`.

    Token extraction, `vlm` and plug-ins have their own device settings, and RAFT (optical flow) may have one.
    """
    batch_size: int | None = Field(default=None, ge=1, le=4096)
    """The number of records per forward pass. Null chooses a size for the network and the device.

    For token extraction and RAFT (optical flow), this is only an upper limit. The size is halved when a GPU
    runs out of memory.
    """
    precision: Literal["auto", "fp32", "bf16"] = "auto"
    """The floating-point precision. `auto` uses bf16 on GPUs that support it, and fp32 on CPUs.

    A T4 or a V100 uses fp32 too, or fp16 for a published autoencoder or a local VLM that is safe in it. On
    any GPU, `fp32` also applies to the transformer in evaluations.

    On a CPU, `bf16` is faster only with native instructions, so the recipes `photos` and `folder` choose it
    by the machine. Quantisers and heads always compute in fp32.
    """
    fast_kernels: bool | None = True
    """Whether a CPU uses faster algorithms that round differently: Winograd's convolution in a published
    autoencoder, and one thread for each part of a long pack in the transformer's training.
    """
    reduced_decoding: bool | None = True
    """Whether JPEGs above 2 megapixels are decoded at a reduced size for tokens, embeddings and subjects.

    That is several times as fast, and changes the resized pixels slightly. Null decodes them in full.
    """
    workers: int | None = Field(default=None, ge=1)
    """The number of parallel workers per stage.

    Null starts as many as fit on the GPUs or, on CPUs, one per core if memory allows.
    """
    gpus_per_worker: float = Field(default=1.0, gt=0, le=1)
    """The number of GPUs per worker when the device is `cuda`. With a value below 1, workers share a GPU.

    With `auto`, up to four workers share a large GPU of this machine if `workers` exceeds its GPUs.
    """
    search_on_gpu: bool = False
    """Whether the searches for altered copies, semantic duplicates and typical photos compare embeddings on a
    GPU of the job's own machine. The results are those of a CPU.
    """

    @property
    def wants_gpu(self) -> bool:
        """Whether inference will use a GPU: `device` is `cuda`, or `auto` on a machine with a GPU driver."""
        return self.device == "cuda" or (self.device == "auto" and may_have_gpu())

    @property
    def gpus(self) -> float | None:
        """The number of GPUs to request for each inference worker, as the value of `Resources.gpus`.

        It is `gpus_per_worker` for the device `cuda`, None (one GPU if there is any) for `auto`, and
        otherwise 0.
        """
        return {"auto": None, "cuda": self.gpus_per_worker}.get(self.device or "cpu", 0.0)


PLAIN_INFERENCE = Inference(fast_kernels=None)
"""The settings for a network that runs outside a recipe, whose results must not depend on faster kernels."""
