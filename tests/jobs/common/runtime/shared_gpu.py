"""A program that runs stages on a Ray with 16 cores and a large GPU, and stores their workers' fractions."""

import json
from pathlib import Path
from unittest.mock import patch

import ray

from nextscale.infra.hardware.gpu_reservation import read_reserved_fraction
from nextscale.infra.hardware.machines import Gpu
from nextscale.infra.job import Resources
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime import ray_units
from nextscale.jobs.common.runtime.units import Unit, release_idle_workers, run_units

RESOURCES = {"CPU": 16, "GPU": 1, "memory": 2**37}


class Reporting:
    def __call__(self, unit):
        return Receipt(unit=unit.name, files=(), counts=Counts(), metadata={"of": read_reserved_fraction()})


def main(folder):
    stages = {
        "small model": (Resources(gpus=None, workers=3), 2**30),
        "large model": (Resources(gpus=None, workers=3), 2**36),
        "default": (Resources(gpus=None), 2**30),
    }
    found = {}
    ray_units.ensure_ray()
    with patch.object(ray_units, "local_gpus", lambda: [Gpu(name="H200", gib=140, capability=(9, 0))]):
        for name, (resources, size) in stages.items():
            output, units = Output(f"{folder}/{name}"), [Unit("only", None)]
            (receipt,) = run_units(output, units, Reporting, SilentReporter(), resources, worker_bytes=size)
            found[name] = receipt.metadata["of"]
            release_idle_workers()
    ray.shutdown()
    Path(folder, "found.json").write_text(json.dumps(found))
