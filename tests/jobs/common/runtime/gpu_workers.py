"""A program that runs stages on a Ray with three GPUs, and stores what their workers find in `found.json`.

A worker that asks for it gets the pretend GPU, which it sees even if Ray has given it none. Every
worker imports this module, so the slow imports are inside the functions that need them.
"""

import json
import os
from contextlib import ExitStack
from functools import cache
from pathlib import Path

import ray
import torch
from PIL import Image
from tests.model.pretend_gpu import PretendGpu
from tests.waiting import wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.infra.launching.local_ray import ensure_ray
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.batch_runner import resolve_device
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.units import Unit, release_idle_workers, run_units

GPUS, WEIGHTS_BYTES = 3, 2**20
_INSTALLED = ExitStack()


@cache
def install_gpu():
    _INSTALLED.enter_context((gpu := PretendGpu()).installed())
    return gpu


def describe_worker(unit, **found):
    found |= {"process": os.getpid(), "visible": os.environ.get("CUDA_VISIBLE_DEVICES")}
    return Receipt(unit=unit.name, files=(), counts=Counts(), metadata=found)


class Loading:
    """A stage that reports the GPU memory that was taken when it began, and then loads a model."""

    def __call__(self, unit):
        taken = (gpu := install_gpu()).reserved
        gpu.place(keep_loaded("weights", lambda: torch.empty(WEIGHTS_BYTES, dtype=torch.uint8)))
        gpu.place(torch.empty(4 * WEIGHTS_BYTES, dtype=torch.uint8))
        return describe_worker(unit, taken=taken)


class Captioning:
    """A stage that loads a VLM with `device: auto`, and reports whether that has used the GPU."""

    def __call__(self, unit):
        from nextscale.jobs.common.vlm.transformers_model import Model

        with (gpu := install_gpu()).computing():
            Model(unit.payload)
        return describe_worker(unit, has_used_gpu=gpu.reserved > 0)


def require_gpu(unit):
    with PretendGpu().installed():
        try:
            return describe_worker(unit, device=resolve_device("cuda", "own.device"))
        except UserError as error:
            return describe_worker(unit, device=str(error))


def count_gpus_of_actors(folder, vlm):
    """Return the GPUs that a rollout actor and the actor of a VLM reward have reserved together."""
    from nextscale.jobs.common.training.loop import Task
    from nextscale.jobs.reinforce.actors import Actors
    from nextscale.jobs.reinforce.prompts import Prompt
    from nextscale.jobs.reinforce.settings import ReinforceSettings

    section = {"level": "a", "steps": 100, "learning_rate": 1, "workers": 1, "rollout_actors": 1}
    settings = ReinforceSettings.model_validate(
        {
            "reinforcement": section | {"prompts": ["a rose"], "rewards": {"own": {"kind": "vlm"}}},
            "level": {"schedule": [1, 2], "cell": 8},
            "model": {"preset": "tiny"},
            "vlm": vlm,
        }
    )
    actors = Actors(Task(str(folder), 0, {}, settings, ""), "cuda", torch.bfloat16)
    actors.score("own", Prompt("a rose"), [Image.new("RGB", (16, 16))])
    wait_until(lambda: ray.available_resources().get("GPU", 0) <= GPUS - 2, "both actors to reserve a GPU")
    reserved = GPUS - ray.available_resources().get("GPU", 0)
    actors.close()
    return reserved


def main(folder):
    from bench.gpu.random_networks import save_vlm

    folder = Path(folder)
    vlm, found = save_vlm(folder / "vlm"), {}

    def run(name, work, gpus, stage=None):
        output, resources = Output(str(folder / name)), Resources(gpus=gpus, stage=stage)
        found[name] = run_units(output, [Unit("only", vlm)], work, SilentReporter(), resources)[0].metadata

    ensure_ray()
    run("first drop", Loading, GPUS, "first")
    run("second drop", Loading, GPUS, "first")
    run("next stage", Loading, GPUS, "second")
    run("VLM with a GPU", Captioning, GPUS, "third")
    release_idle_workers()
    run("VLM without a GPU", Captioning, 0)
    for name, gpus in (("first task", 1), ("second task", 1), ("task without a GPU", 0)):
        run(name, require_gpu, gpus)
    found["GPUs of actors"] = count_gpus_of_actors(folder / "rl", vlm)
    ray.shutdown()
    (folder / "found.json").write_text(json.dumps(found))
