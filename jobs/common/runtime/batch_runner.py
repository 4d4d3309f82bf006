"""Run the frozen networks of all jobs: choose their device, precision, memory format and batch size.

On a CPU, batches depend only on the settings and the order of the records, so a unit of work always gives the
same bytes. On a GPU, batches grow with the card's memory, and running out of memory halves the batch size
instead of failing the job.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar

import torch
from PIL import Image
from torch import nn

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.infra.errors import UserError
from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.infra.hardware.gpu_reservation import is_worker_without_gpu, read_reserved_fraction
from nextscale.infra.hardware.gpu_sharing import SMALL_CARD_BYTES
from nextscale.infra.hardware.out_of_memory import explain_out_of_memory, is_out_of_memory
from nextscale.infra.job import JobSpec
from nextscale.jobs.common.media.tensors import compute_dtype, computing_on
from nextscale.jobs.common.runtime.decoding import AnyImage, prepare_ahead
from nextscale.jobs.common.runtime.unit_progress import notify_user
from nextscale.model.devices import PIXELS_AT_ONCE, USABLE_FRACTION, can_use_gpu, count_free_bytes
from nextscale.model.inference.cpu_networks import convert_to_bf16
from nextscale.model.inference.device import speed_up_tokenizer

if TYPE_CHECKING:
    from nextscale.model.tokenizer import ImageTokenizer

M = TypeVar("M", bound=nn.Module)
T = TypeVar("T")
R = TypeVar("R")


_RESUMES = "then run again: finished work is kept"


GPU_BATCH = 64
"""The number of images that an encoder takes at once on a small card."""
MAX_CARD_FACTOR = 4
"""The most by which a large card multiplies a default batch size. A work unit seldom has more records."""


def _unchanged(value: Any) -> Any:
    return value


def round_down_batch(records: int) -> int:
    """Return the largest power of two that is at most `records`, or 1 for no records."""
    return 1 << (max(1, records).bit_length() - 1)


def resolve_device(requested: str, setting: str) -> str:
    """Convert a device setting, which is `auto`, `cpu` or `cuda`, to the device that this process uses.

    Args:
        requested: the value of the setting.
        setting: the setting's recipe key, for the error message.

    Raises:
        UserError: `cuda` is requested, and this process has no GPU.
    """
    if requested != "cpu" and can_use_gpu():
        return "cuda"
    if requested == "cuda":
        what = "Ray has given this worker no GPU" if is_worker_without_gpu() else "torch finds no GPU"
        raise UserError(what, setting, "Set it to cpu, or see `nextscale doctor` for the reason")
    return "cpu"


@dataclass
class Network:
    """A model as a `Runner` sees it: its preprocessing, forward pass, postprocessing and batch sizes."""

    forward: Callable[[list[Any]], Any]
    """The forward pass, which takes a batch of prepared records on the CPU.

    It runs in the runner's precision.
    """
    prepare: Callable[[Any], Any] = _unchanged
    """The function that preprocesses one record. It runs on the CPU, in background threads."""
    finish: Callable[[Any], Iterable[Any]] = _unchanged
    """The function that converts the output of `forward` to one result per record. It runs in float32."""
    cpu_batch: int = 1
    gpu_batch: int = GPU_BATCH
    """The default batch size on a GPU, as `cpu_batch` is on a CPU. The recipe can override both."""
    fitting: int | None = None
    """The reduced batch size after the GPU ran out of memory, or None if that has not happened."""


@dataclass(frozen=True)
class Runner:
    """A batch inference runner, which applies networks to records on one device."""

    device: str = "cpu"
    settings: Inference = PLAIN_INFERENCE
    section: str = "inference"
    """The recipe section that sets this runner's `device` and `gpus_per_worker`, for error messages."""
    largest_batch: int | None = None

    @classmethod
    def of(cls, spec: JobSpec[Any]) -> Runner:
        """Build the runner for a job. It uses a GPU if the job has reserved one and CUDA is available."""
        may_use_gpu = spec.resources.gpus != 0 and spec.inference.device != "cpu"
        return cls("cuda" if may_use_gpu and can_use_gpu() else "cpu", spec.inference)

    @classmethod
    def capped(cls, section: str, device: str, gpus_per_worker: float, settings: Inference) -> Runner:
        """Build the runner for a stage that has its own device setting and its own batch sizes.

        The recipe's `inference.batch_size` is only an upper limit on those batch sizes.
        """
        own = settings.model_copy(update={"gpus_per_worker": gpus_per_worker, "batch_size": None})
        return cls(device, own, section, settings.batch_size)

    @property
    def on_gpu(self) -> bool:
        """Whether the device is a GPU."""
        return self.device != "cpu"

    def choose_dtype(self, allow_fp16: bool = False) -> torch.dtype:
        """Return the dtype in which a network multiplies matrices on this device, as the recipe asks.

        Args:
            allow_fp16: whether the network is safe in fp16, which `auto` then chooses on a GPU without bf16.
                The caller must check that the network's output is finite.
        """
        precision = self.settings.precision
        if precision == "fp32" or not self.on_gpu:
            return torch.bfloat16 if precision == "bf16" else torch.float32
        return compute_dtype(torch.device(self.device), allow_fp16)

    @cached_property
    def in_bf16(self) -> bool:
        """Whether matrix multiplications run in bfloat16. Sums and norms are computed in float32.

        Raises:
            UserError: the recipe requires bfloat16, and the GPU does not support it.
        """
        in_bf16 = self.choose_dtype() == torch.bfloat16
        if self.settings.precision == "bf16" and not in_bf16:
            raise UserError("this GPU has no bf16", "inference.precision", "Set it to auto or fp32")
        return in_bf16

    @property
    def uses_fast_kernels(self) -> bool:
        """Whether the device is a CPU that may use faster algorithms, which round differently."""
        return not self.on_gpu and bool(self.settings.fast_kernels)

    @property
    def weight_dtype(self) -> torch.dtype:
        """The dtype for a network that is safe in fp16."""
        return self.choose_dtype(allow_fp16=True)

    def prepare_network(self, network: M) -> M:
        """Move a frozen network to the device, and convert it in place to the fastest form that is allowed.

        Call the network through `over`, `over_images` or within `autocast` afterwards.

        Raises:
            UserError: memory ran out.
        """
        with self.loading():
            network.to(self.device)
            if not self.on_gpu and self.in_bf16:
                convert_to_bf16(network)
        return network

    def prepare_tokenizer(self, tokenizer: ImageTokenizer) -> ImageTokenizer:
        """Move an image tokenizer to the device, and convert it in place to the fastest form that is allowed.

        Raises:
            UserError: memory ran out.
        """
        with self.loading():
            return speed_up_tokenizer(tokenizer.to(self.device), self.weight_dtype, self.uses_fast_kernels)

    def autocast(self) -> torch.autocast:
        """Return the context in which a prepared network computes in the runner's precision.

        The context never turns on fp16, because it cannot know whether the network is safe in fp16.
        """
        return torch.autocast(torch.device(self.device).type, torch.bfloat16, enabled=self.in_bf16)

    def map_images(self, work: Callable[[T], R], images: Sequence[T], pixels: int) -> Iterator[R]:
        """Call `work` on each image separately, without gradients, and yield the results in order.

        A CPU gives each image one thread, and processes as many at once as torch has threads. That is faster
        than sharing the threads, and the results do not depend on their number.

        Args:
            pixels: the number of pixels of an image, which limits how many images are in memory at once.
        """
        threads = 1 if self.on_gpu else min(torch.get_num_threads(), len(images), PIXELS_AT_ONCE // pixels)

        def apply(image: T) -> R:
            with torch.no_grad():
                return work(image)

        with computing_on(1):
            if threads <= 1:
                yield from map(apply, images)
            else:
                from nextscale.model.tokenizer.quantizer import full_float32

                pool = ThreadPoolExecutor(threads, initializer=torch.set_num_threads, initargs=(1,))
                # The quantiser sets and restores global switches, which the threads must find already set.
                with full_float32(torch.device("cpu")), pool:
                    yield from pool.map(apply, images)
                release_freed_memory()

    def loading(self) -> AbstractContextManager[None]:
        """Return a context for loading weights, which turns out-of-memory errors into a `UserError`."""
        if self.on_gpu:
            return self._explain_gpu_memory("the weights of a network")
        what = "this machine has too little memory for the weights of a network"
        return explain_out_of_memory(what, "inference.workers", f"Lower it, {_RESUMES}")

    def one_at_a_time(self) -> AbstractContextManager[None]:
        """Return a context for unbatched inference, which turns out-of-memory errors into a `UserError`.

        It is for stages that call their networks directly.
        """
        return self._explain_batch_memory(1)

    def batch_size(self, network: Network) -> int:
        """Return the current batch size for a network on this device."""
        usual = network.gpu_batch if self.on_gpu else network.cpu_batch
        return network.fitting or self.settings.batch_size or min(usual, self.largest_batch or usual)

    @cached_property
    def card_factor(self) -> int:
        """The multiple of a small card's batch sizes that suits this worker's fraction of its GPU: 1, 2 or 4.

        It follows the card's total memory and not the free memory, so that every run rounds alike.
        """
        if not self.on_gpu:
            return 1
        return min(MAX_CARD_FACTOR, round_down_batch(int(self._own_bytes / SMALL_CARD_BYTES)))

    @cached_property
    def _own_bytes(self) -> float:
        """The memory of this worker's fraction of its GPU."""
        fraction = min(self.settings.gpus_per_worker, read_reserved_fraction())
        return torch.cuda.mem_get_info(self.device)[1] * fraction

    def upload(self, batch: torch.Tensor) -> torch.Tensor:
        """Copy a batch to the device. The CPU goes on while a GPU still works on the batch before.

        A copy from memory that is not pinned would wait for that work, even with `non_blocking`.
        """
        return batch.pin_memory().to(self.device, non_blocking=True) if self.on_gpu else batch

    def read_free_bytes(self) -> int:
        """Return the GPU memory that a batch may take now, within this worker's fraction of the GPU."""
        free = min(count_free_bytes(self.device), self._own_bytes - torch.cuda.memory_allocated(self.device))
        return max(0, int(USABLE_FRACTION * free))

    def over_images(self, images: Iterable[AnyImage], *networks: Network) -> list[list[Any]]:
        """Run several networks over images, and return a list of per-image results for each network.

        Each image is decoded once, in background threads while the networks run.

        Raises:
            UserError: memory ran out.
        """
        results: list[list[Any]] = [[] for _ in networks]
        batches: list[list[Any]] = [[] for _ in networks]

        def prepare(image: Image.Image) -> list[Any]:
            return [network.prepare(image) for network in networks]

        count = 2 * max(map(self.batch_size, networks))
        what = "this machine has too little memory to decode images"
        with explain_out_of_memory(
            what, "inference.batch_size", f"Lower it or inference.workers, {_RESUMES}"
        ):
            for prepared in prepare_ahead(images, prepare, count, self.on_gpu):
                for network, batch, found, one in zip(networks, batches, results, prepared, strict=True):
                    batch.append(one)
                    if len(batch) >= self.batch_size(network):
                        found += self.over(batch, network)
                        batch.clear()
        for network, batch, found in zip(networks, batches, results, strict=True):
            found += self.over(batch, network)
        return results

    def over(self, prepared: Sequence[Any], network: Network) -> Iterator[Any]:
        """Run a network in batches over records that are already preprocessed, and yield each result.

        Raises:
            UserError: memory ran out.
        """
        start = 0
        while batch := list(prepared[start : start + self.batch_size(network)]):
            if (results := self._try_batch(network, batch)) is None:
                # The cache is emptied here and not in `_try_batch`, where the error's traceback still holds
                # the tensors of the failed batch.
                network.fitting = len(batch) // 2
                torch.cuda.empty_cache()
                notify_user(f"a batch of {len(batch)} does not fit in GPU memory; trying {network.fitting}")
            else:
                yield from results
                start += len(batch)

    def _try_batch(self, network: Network, batch: list[Any]) -> list[Any] | None:
        """Run one batch and return its results, or None if it is too large for the GPU's memory."""
        with self._explain_batch_memory(len(batch)), torch.no_grad():
            try:
                with self.autocast():
                    outputs = network.forward(batch)
                return list(network.finish(outputs))
            except Exception as error:
                if self.on_gpu and len(batch) > 1 and is_out_of_memory(error):
                    return None
                raise

    def _explain_batch_memory(self, count: int) -> AbstractContextManager[None]:
        if self.on_gpu:
            return self._explain_gpu_memory("a network and one record")
        what = f"this machine has too little memory for batches of {count}"
        if count > 1:
            return explain_out_of_memory(what, "inference.batch_size", f"Set it to {count // 2}, {_RESUMES}")
        return explain_out_of_memory(what, "inference.workers", f"Lower it, {_RESUMES}")

    def _explain_gpu_memory(self, what: str) -> AbstractContextManager[None]:
        """Return a context that explains GPU out-of-memory errors that a smaller batch cannot avoid."""
        key, fix = "device", "Stop other programs on the GPU and run again, or set it to cpu"
        if self.settings.gpus_per_worker < 1:
            key, fix = "gpus_per_worker", f"Raise it, so that fewer workers share a GPU, {_RESUMES}"
        return explain_out_of_memory(
            f"the GPU has too little memory for {what}", f"{self.section}.{key}", fix
        )


ON_CPU = Runner()


def require_finite(values: torch.Tensor, network: str) -> None:
    """Check a network's output before it is stored. `network` is the recipe key that selects the network.

    Raises:
        UserError: some values are NaN or infinite.
    """
    if not values.isfinite().all():
        fix = "Set inference.precision=fp32. If that does not help, train or download the weights again"
        raise UserError("the network gives values that are not finite", network, fix)
