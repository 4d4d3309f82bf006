"""Measure the training step of the recipe `photos`, as a fraction of the CPU's matrix throughput.

    python -m bench.training.photos_step HOME [--rounds 40]

HOME is a finished run of `photos`, whose model and packs are used. Each form of the step takes turns with
large fp32 matrix products on the same threads. A step includes loading its pack and the optimizer, but only
the model's FLOPs are counted. bf16 is measured only on a CPU with native instructions.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from functools import partial
from itertools import count
from statistics import fmean

import torch

import nextscale
from bench.harness import seconds_in_turn, write_result
from nextscale.infra.hardware.allocator import keep_freed_memory
from nextscale.infra.hardware.precision import cpu_has_bf16
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import World, alone
from nextscale.jobs.train.loader import PackLoader, Slot
from nextscale.pipelines.workspace.home import resume

SIDE, PRODUCTS = 1024, 10
"""The side of the square matrices that measure the throughput, and the number of products in one round."""


def build_step(
    project: nextscale.Project, world: World, parts: int, dtype: torch.dtype, flops: list[float]
) -> Callable[[], None]:
    """Return a function that trains on the next pack, and appends the FLOPs of that step to `flops`."""
    stage, reader = (
        resume(project.home).recipe.stages["pretrain"],
        PackReader(project.folders("packs/pretrain")),
    )
    model = load_transformer(project.folders("training/pretrain")[0]).train()
    loader = PackLoader(reader, 0, model.config, stage.caption_dropout, stage.scale_reweight, None, parts)
    engine = start_engine(model, world, None, stage.weight_decay, 1, dtype, optimizer="muon", threads=parts)
    steps = count()

    def step() -> None:
        batches = loader.batches([Slot(0, next(steps) % len(reader))])
        weight = sum(float(batch.packed.weights_T.sum()) for batch in batches)
        engine.update([batch.packed for batch in batches], weight, 1e-4)
        flops.append(3 * sum(batch.flops for batch in batches))

    return step


def multiply(matrix: torch.Tensor) -> None:
    """Multiply a matrix with itself `PRODUCTS` times."""
    for _ in range(PRODUCTS):
        torch.mm(matrix, matrix)


def main() -> None:
    """Time the forms of the step and the matrix products in turn, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("home")
    parser.add_argument("--rounds", type=int, default=40)
    given = parser.parse_args()
    project, flops = nextscale.Project(home=given.home), list[float]()
    torch.set_num_threads(threads := resume(project.home).recipe.stages["pretrain"].threads)
    keep_freed_memory()
    forms = {"shared": (1, torch.float32), "divided": (threads, torch.float32)}
    forms |= {"divided_bf16": (threads, torch.bfloat16)} if cpu_has_bf16() else {}
    with alone(lambda *_: None) as world:
        calls = {name: build_step(project, world, *form, flops) for name, form in forms.items()}
        calls["products"] = partial(multiply, torch.randn(SIDE, SIDE))
        seconds = seconds_in_turn(calls, given.rounds, "cpu")
    throughput = PRODUCTS * 2 * SIDE**3 / seconds.pop("products")
    steps = {
        name: {"seconds": round(one, 3), "fraction_of_throughput": round(fmean(flops) / one / throughput, 2)}
        for name, one in seconds.items()
    }
    figures = {
        "threads": threads,
        "step_gflop": round(fmean(flops) / 1e9, 1),
        "matrix_gflops": round(throughput / 1e9),
    }
    write_result("photos-step", figures | {"divided_bf16": None} | steps, ["torch"])


if __name__ == "__main__":
    main()
