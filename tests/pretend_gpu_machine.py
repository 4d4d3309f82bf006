"""Run whole recipes in this process, on a machine whose only GPU is the pretend GPU.

    with pretend_gpu_machine() as jobs:
        nextscale.Project("photos", home, write_photos_inputs(folder, 16, 128)).build()
    print(jobs["tokens/t2i"].operators.total())

Ray's workers could not see the pretend GPU, so work units and trainings run in this process as well.
DeepSpeed cannot use the pretend GPU, so trainings run without it.
"""

from __future__ import annotations

import gc
import inspect
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
import transformers
from PIL import Image

from nextscale.infra.hardware.machines import Gpu
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.jobs.common.runtime.unit_worker import run_unit
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.tokenize.extract.codes import PictureEncoder
from nextscale.model.tokenizer.autoencoder import LatentEncoder
from tests.autoencoders import save_autoencoder
from tests.model.pretend_gpu import CUDA, PretendGpu


@dataclass
class JobCounts:
    """The work of one job on the pretend GPU. `PretendGpu` describes the counters of the same names."""

    waits: Counter[str] = field(default_factory=Counter)
    operators: Counter[str] = field(default_factory=Counter)
    cpu_operators: Counter[str] = field(default_factory=Counter)
    waits_by_step: list[Counter[str]] = field(default_factory=list)
    """The waits of each training step. The first step's waits include those of loading the model."""
    encoder_inputs: Counter[str] = field(default_factory=Counter)
    """The inputs of the autoencoder: `images`, their `mirror_images`, and the `padding` of batches."""
    in_batches: Counter[str] = field(default_factory=Counter)
    """The `gpu_operators`, `cpu_operators` and `waits` of extraction, without loading and previews."""
    in_encoder: Counter[str] = field(default_factory=Counter)
    """The same three totals within the autoencoder's encoder."""
    reserved_after: int = 0
    """The bytes of GPU memory that this process still held after the job."""


class _Machine:
    """The replacements for the launcher and for Ray, which record the counts of each job."""

    def __init__(self, gpu: PretendGpu) -> None:
        self.jobs: dict[str, JobCounts] = {}
        self._gpu, self._job, self._launch = gpu, JobCounts(), InProcessLauncher().run
        self._originals: set[int] = set()

    def run_job(self, job: str, spec: Any, report: Any) -> Any:
        """Run a job with the real launcher. Only a job that asks for a GPU gets one."""
        gpu, counts = self._gpu, self.jobs.setdefault(spec.asset, JobCounts())
        self._job = counts
        gpu.waits, gpu.operators, gpu.cpu_operators = counts.waits, counts.operators, counts.cpu_operators
        with nullcontext() if spec.resources.gpus == 0 else gpu.computing():
            manifest = self._launch(job, spec, report)
        counts.reserved_after = gpu.reserved
        return manifest

    def run_training(self, loop: Any, task: Any, _team: Any, _output: str, world: Any) -> Any:
        """Run a training loop as the only worker, and note the waits whenever it reports a step."""

        def tell(*progress: Any) -> None:
            self._job.waits_by_step.append(self._job.waits - sum(self._job.waits_by_step, Counter()))
            world.tell(*progress)

        return loop(replace(world, device=CUDA, tell=tell), task)

    def count_within(self, part: str, method: Callable[..., Any]) -> Callable[..., Any]:
        """Wrap a method, so that its operators and waits are added to the field `part` of `JobCounts`."""

        def total() -> Counter[str]:
            job = self._job
            operators = {"gpu_operators": job.operators.total(), "cpu_operators": job.cpu_operators.total()}
            return Counter(operators, waits=job.waits.total())

        def counted(owner: Any, *arguments: Any) -> Any:
            if isinstance(owner, LatentEncoder) and arguments[0].is_cuda:
                self._classify_encoder_inputs(arguments[0])
            before, result = total(), method(owner, *arguments)
            getattr(self._job, part).update(total() - before)
            return result

        return counted

    def _classify_encoder_inputs(self, images_BCHW: torch.Tensor) -> None:
        with torch._C.DisableTorchFunction(), torch._C._DisableTorchDispatch():  # This must not count.
            images = images_BCHW.float().numpy()
        mirrors = {hash(image.tobytes()): hash(image[..., ::-1].tobytes()) for image in images}
        self._job.encoder_inputs["padding"] += len(images) - len(mirrors)
        for image, mirror in mirrors.items():
            if mirror not in self._originals:
                self._originals.add(image)
            self._job.encoder_inputs["images" if image in self._originals else "mirror_images"] += 1


def _run_units(output: Any, pending: Any, work: Any, _resources: Any, arguments: Any, *_: Any) -> Any:
    worker = work(*arguments) if pending and inspect.isclass(work) else work
    for unit in pending:
        yield unit, run_unit(unit, output, worker)


def _start_without_deepspeed(
    model: Any, world: Any, _zero_stage: Any, *arguments: Any, **options: Any
) -> Any:
    return start_engine(model, world, None, *arguments, **options)


@contextmanager
def pretend_gpu_machine(**card: Any) -> Iterator[dict[str, JobCounts]]:
    """Give this machine a `PretendGpu(**card)`, and yield the counts of the jobs that run, by asset key."""
    gpu = PretendGpu(**card)
    machine, listed = _Machine(gpu), [Gpu(name=gpu.name, gib=gpu.memory / 2**30, capability=gpu.capability)]
    replacements = {
        "infra.launching.launch.InProcessLauncher.run": machine.run_job,
        "infra.hardware.machines.local_gpus": lambda: listed,
        "infra.hardware.machines.triton_problems": dict,
        "assets.execution.memory_check.may_have_gpu": lambda: True,
        "model.tokenizer.autoencoder.LatentEncoder.forward": machine.count_within(
            "in_encoder", LatentEncoder.forward
        ),
        "jobs.tokenize.extract.codes.PictureEncoder.encode": machine.count_within(
            "in_batches", PictureEncoder.encode
        ),
        "jobs.common.runtime.units._outcomes": _run_units,
        "jobs.common.runtime.units.start_workers_ahead": lambda *_: None,
        "jobs.common.training.launching.workers._run_on_ray": machine.run_training,
        "jobs.train.trainer.spare_cores": lambda: 0,
        "jobs.train.trainer.start_engine": _start_without_deepspeed,
        "jobs.reinforce.run.start_engine": _start_without_deepspeed,
    }
    # A collection follows every job, and would search all that earlier tests have left.
    gc.collect()
    gc.freeze()
    with ExitStack() as stack:
        for name, replacement in replacements.items():
            stack.enter_context(patch(f"nextscale.{name}", replacement))
        stack.enter_context(gpu.installed())
        yield machine.jobs


def write_photos_inputs(folder: Path, count: int, side: int) -> dict[str, Any]:
    """Write random images and tiny networks for the recipe `photos`, and return the overrides that use them.

    The autoencoder has the layers of Stable Diffusion's, with fewer channels. The overrides also shrink the
    transformer, and turn off the checks of quality that random weights would fail.
    """
    rng = np.random.default_rng(0)
    for number in range(count):
        path = folder / "photos" / ("roses", "tulips")[number % 2] / f"{number}.png"
        path.parent.mkdir(parents=True, exist_ok=True)
        noise = rng.integers(256, size=(side // 4, side // 4, 3), dtype=np.uint8)
        Image.fromarray(noise).resize((side, side)).save(path)
    save_autoencoder(folder / "autoencoder", layers_per_block=2)
    sizes = {"hidden_size": 16, "num_hidden_layers": 1, "num_attention_heads": 2}
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        dino = transformers.Dinov2Model(transformers.Dinov2Config(**sizes, image_size=112, patch_size=14))
    dino.save_pretrained(folder / "dino")
    crop = {"size": {"shortest_edge": 112}, "crop_size": {"height": 112, "width": 112}}
    transformers.BitImageProcessor(**crop).save_pretrained(folder / "dino")
    return {
        "sources.t2i.uri": str(folder / "photos"),
        "curation.t2i.main_subject.encoder": str(folder / "dino"),
        "tokenizer.autoencoder": str(folder / "autoencoder"),
        "tokenizer.min_psnr": 0.01,
        "tokens.min_psnr": 0,
        "model.sizes": {"hidden": 32, "layers": 1, "heads": 1, "kv_heads": 1, "intermediate": 32},
        "stages.pretrain.steps": 6,
        "stages.pretrain.warmup_steps": 1,
        "evaluation.samples_per_prompt": 1,
        "metrics": {"samples": 2, "searched": 4, "encoder": str(folder / "dino"), "text_encoder": None},
    }
