"""Count the work of the recipe `photos` on the tests' pretend GPU, which needs no real GPU.

    python -m bench.gpu.photos_counts

The recipe runs with its fit for a GPU: 256 pixels, 18 views, 512 codes, batches of 32,768 tokens, passes and
Muon. The data is one full shard of random images. The autoencoder has the layers of Stable Diffusion's but
fewer channels, which changes no count of operators. The transformer and its packs are small.

An operator is a call of ATen that computes something, so views and allocations do not count. A wait is a
host synchronisation. These are counts of calls, and not timings.
"""

from __future__ import annotations

import tempfile
from collections import Counter
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from tests.pretend_gpu_machine import JobCounts, pretend_gpu_machine, write_photos_inputs

import nextscale
from bench.harness import write_result

IMAGES, PIXELS = 64, 256
EXTRACTIONS = ("tokens/t2i", "tokens/understanding")
ENCODER_INPUTS = ("images", "mirror_images", "padding")


def summarise(jobs: Mapping[str, JobCounts], images: int) -> dict[str, Any]:
    """Return the benchmark's metrics, given the counts of each job and the number of curated images."""
    extraction = {
        key: {name: jobs[key].encoder_inputs[name] for name in ENCODER_INPUTS}
        | {
            "gpu_operators": jobs[key].operators.total(),
            "cpu_operators": jobs[key].cpu_operators.total(),
            "waits": jobs[key].waits.total(),
        }
        for key in EXTRACTIONS
    }
    totals = {name: sum(one[name] for one in extraction.values()) for name in extraction[EXTRACTIONS[0]]}
    # The other steps load the model, or write a checkpoint.
    plain_step = min(jobs["training/pretrain"].waits_by_step, key=Counter.total)
    return {
        "images": images,
        "extraction": extraction,
        "extraction_per_image": {name: round(total / images, 2) for name, total in totals.items()},
        "other_encoder_inputs": {
            key: one.encoder_inputs.total()
            for key, one in jobs.items()
            if one.encoder_inputs and key not in EXTRACTIONS
        },
        "waits_per_training_step": plain_step.total(),
        "waits_per_training_step_by_line": plain_step,
        "most_bytes_reserved_after_a_job": max(one.reserved_after for one in jobs.values()),
    }


def main() -> None:
    """Run the recipe up to the end of its training, and write the counts."""
    with tempfile.TemporaryDirectory() as folder, pretend_gpu_machine() as jobs:
        overrides = write_photos_inputs(Path(folder), IMAGES, PIXELS)
        overrides |= {"stages.pretrain.packing.max_tokens": 3072, "evaluation.stages": [], "metrics": None}
        project = nextscale.Project("photos", Path(folder, "home"), overrides, fit=PIXELS)
        outputs = project.build("training/pretrain").outputs
    (images,) = (one.counts.kept for one in outputs if one.asset == EXTRACTIONS[0])
    write_result("photos-counts", summarise(jobs, images), ["torch", "diffusers"], "pretend-cuda")


if __name__ == "__main__":
    main()
