"""The one way to run a trained network over records: its device, precision and batches, and their decoding.

On a CPU, batches depend only on the settings and the order of the records, so a unit of work always gives the
same bytes. A GPU that runs out of memory halves its batches instead of failing.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import cached_property
from typing import Any

import torch
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.inference import Inference
from nextscale.infra.job import JobSpec
from nextscale.infra.out_of_memory import enough_memory, is_out_of_memory
from nextscale.jobs.runtime.decoding import AnyImage, prepared_ahead

_RESUMES = "then run again: finished work is kept"


def _unchanged(value: Any) -> Any:
    return value


@dataclass
class Network:
    """What a `Runner` needs to know of a model."""

    forward: Callable[[list[Any]], Any]
    """Takes a batch of prepared records, which are on the CPU. Runs in the runner's precision."""
    prepare: Callable[[Any], Any] = _unchanged
    """Takes one record. Runs in threads, on the CPU."""
    finish: Callable[[Any], Iterable[Any]] = _unchanged
    """Turns what `forward` returned into a result for each record, in float32."""
    cpu_batch: int = 1
    gpu_batch: int = 64
    """Sizes of batches, unless the recipe sets one."""
    fitting: int | None = None
    """The size to which the runner has halved its batches."""


@dataclass(frozen=True)
class Runner:
    """Runs networks on one device."""

    device: str = "cpu"
    settings: Inference = Inference()  # noqa: RUF009  (frozen)
    section: str = "inference"
    """The part of the recipe with its `device` and `gpus_per_worker`, which errors name."""
    largest_batch: int | None = None

    @classmethod
    def of(cls, spec: JobSpec[Any]) -> Runner:
        """The runner for this process: on a GPU if the job has reserved one, and it is there."""
        may_use_gpu = spec.resources.gpus != 0 and spec.inference.device != "cpu"
        return cls("cuda" if may_use_gpu and torch.cuda.is_available() else "cpu", spec.inference)

    @classmethod
    def capped(cls, section: str, device: str, gpus_per_worker: float, settings: Inference) -> Runner:
        """The runner of a stage with a device of its own, whose networks bring their own batch sizes."""
        own = settings.model_copy(update={"gpus_per_worker": gpus_per_worker, "batch_size": None})
        return cls(device, own, section, settings.batch_size)

    @property
    def on_gpu(self) -> bool:
        """Whether the device is a GPU."""
        return self.device != "cpu"

    @cached_property
    def in_bf16(self) -> bool:
        """Whether networks multiply in bfloat16; their weights, sums and norms stay in float32.

        Raises:
            UserError: the recipe demands it of a GPU that lacks it.
        """
        precision = self.settings.precision
        if precision == "fp32" or not self.on_gpu:
            return precision == "bf16"
        has_bf16: bool = torch.cuda.is_bf16_supported(including_emulation=False)
        if precision == "bf16" and not has_bf16:
            raise UserError("this GPU has no bf16", "inference.precision", "Set it to auto or fp32")
        return has_bf16

    def loading(self) -> AbstractContextManager[None]:
        """The context in which weights are loaded and moved: it reports memory that runs out."""
        if self.on_gpu:
            return self._alone("the weights of a network")
        what = "this machine has too little memory for the weights of a network"
        return enough_memory(what, "inference.workers", f"Lower it, {_RESUMES}")

    def one_at_a_time(self) -> AbstractContextManager[None]:
        """The same for a stage that calls its networks itself, without batches."""
        return self._computing(1)

    def batch_size(self, network: Network) -> int:
        """How many records a network gets at once."""
        usual = network.gpu_batch if self.on_gpu else network.cpu_batch
        return network.fitting or self.settings.batch_size or min(usual, self.largest_batch or usual)

    def over_images(self, images: Iterable[AnyImage], *networks: Network) -> list[list[Any]]:
        """For each network, its result for each image. Images are decoded once, while the networks run.

        Raises:
            UserError: memory ran out.
        """
        results: list[list[Any]] = [[] for _ in networks]
        batches: list[list[Any]] = [[] for _ in networks]

        def prepare(image: Image.Image) -> list[Any]:
            return [network.prepare(image) for network in networks]

        count = 2 * max(map(self.batch_size, networks))
        what = "this machine has too little memory to decode images"
        with enough_memory(what, "inference.batch_size", f"Lower it or inference.workers, {_RESUMES}"):
            for prepared in prepared_ahead(images, prepare, count, self.on_gpu):
                for network, batch, found, one in zip(networks, batches, results, prepared, strict=True):
                    batch.append(one)
                    if len(batch) >= self.batch_size(network):
                        found += self.over(batch, network)
                        batch.clear()
        for network, batch, found in zip(networks, batches, results, strict=True):
            found += self.over(batch, network)
        return results

    def over(self, prepared: Sequence[Any], network: Network) -> Iterator[Any]:
        """A network's result for each record that is prepared already.

        Raises:
            UserError: memory ran out.
        """
        start = 0
        while batch := list(prepared[start : start + self.batch_size(network)]):
            if (results := self._try(network, batch)) is None:
                # Only here: the error's traceback held the tensors of the attempt.
                network.fitting = len(batch) // 2
                torch.cuda.empty_cache()
            else:
                yield from results
                start += len(batch)

    def _try(self, network: Network, batch: list[Any]) -> list[Any] | None:
        """The results of a batch; None if a GPU may have room for a smaller one."""
        with self._computing(len(batch)), torch.no_grad():
            try:
                with torch.autocast(torch.device(self.device).type, torch.bfloat16, enabled=self.in_bf16):
                    outputs = network.forward(batch)
                return list(network.finish(outputs))
            except Exception as error:
                if self.on_gpu and len(batch) > 1 and is_out_of_memory(error):
                    return None
                raise

    def _computing(self, count: int) -> AbstractContextManager[None]:
        if self.on_gpu:
            return self._alone("a network and one record")
        what = f"this machine has too little memory for batches of {count}"
        if count > 1:
            return enough_memory(what, "inference.batch_size", f"Set it to {count // 2}, {_RESUMES}")
        return enough_memory(what, "inference.workers", f"Lower it, {_RESUMES}")

    def _alone(self, what: str) -> AbstractContextManager[None]:
        """For what a GPU has to hold, however small the batches are."""
        key, fix = "device", "Stop other programs on the GPU and run again, or set it to cpu"
        if self.settings.gpus_per_worker < 1:
            key, fix = "gpus_per_worker", f"Raise it, so that fewer workers share a GPU, {_RESUMES}"
        return enough_memory(f"the GPU has too little memory for {what}", f"{self.section}.{key}", fix)


ON_CPU = Runner()
