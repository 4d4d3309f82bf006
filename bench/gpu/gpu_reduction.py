"""Check that gradients reduced across two workers match those of plain autograd in one process.

The workers reduce their gradients on a second CUDA stream, which could cause races. `gpu_test.py` runs this
check.
"""

from __future__ import annotations

import copy
import json
import os
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
import torch.distributed as dist
from torch.multiprocessing.spawn import spawn

from bench.training import train_step
from nextscale.jobs.common.media.tensors import compute_dtype
from nextscale.jobs.common.training.optimizers.engine import original_linear, start_engine
from nextscale.jobs.common.training.process_group import World
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import pack

WORKERS, PACKS = 2, 4
TOLERANCE = 0.01
"""The maximum relative error of the gradient norm. Losing one pack changes the norm by a quarter."""


def reduction(device: str) -> dict[str, Any]:
    """Check the two-worker gradient norm under ZeRO stages 1 to 3, and return the result for each stage."""
    with TemporaryDirectory() as folder:
        spawn(_worker, (device, folder), WORKERS)  # type: ignore[no-untyped-call]
        checks: dict[str, Any] = json.loads(Path(folder, "checks.json").read_text())
    return checks


def _worker(rank: int, device: str, folder: str) -> None:
    on_gpu = device == "cuda"
    place = torch.device(f"cuda:{rank}" if on_gpu else device)
    os.environ |= {"LOCAL_RANK": str(rank), "GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"}
    if on_gpu:
        torch.cuda.set_device(place)
    dist.init_process_group(
        "nccl" if on_gpu else "gloo", f"file://{folder}/store", rank=rank, world_size=WORKERS
    )
    config = TransformerConfig.preset(
        "tiny", text_vocabulary=512, codebook_size=256, codebook_width=8, end_id=0
    )
    # On GPUs, the model must be wide enough that a reduction is still running while the next layer computes.
    wide = replace(config, hidden=2048, heads=16, kv_heads=4, intermediate=8192)
    config = wide if on_gpu else replace(config, layers=1)
    work = replace(train_step.CPU, codebook_size=256, length=1024 if on_gpu else 256, packs=PACKS)
    work = replace(work, schedules=work.schedules[:2], text=(20, 100))
    batches = [
        pack(one, config, work.length) for one in train_step.fill(train_step.documents(work), work.length)
    ][:PACKS]
    weight = sum(float(batch.weights_T.sum()) for batch in batches)
    torch.manual_seed(0)
    model = NextScaleTransformer(config).train()
    plain = copy.deepcopy(model).to(place)
    for batch in batches:
        (plain(batch.to(place)).loss_sum / weight).backward()
    wanted = float(torch.nn.utils.get_total_norm([p.grad for p in plain.parameters() if p.grad is not None]))
    world, own, checks = World(rank, WORKERS, place, print), batches[rank::WORKERS], {}
    # The dry run on a CPU takes the path of a GPU with bf16.
    dtype = world.agree_on_dtype(compute_dtype(place, allow_fp16=True)) if on_gpu else torch.bfloat16
    for stage in (1, 2, 3):
        with original_linear():
            engine = start_engine(copy.deepcopy(model), world, stage, 0, len(own), dtype)
            # A race may not show in every step, so repeat the step. At a learning rate of 0, every step has
            # the same gradient.
            errors = [abs(engine.update(own, weight, 0)[1] / wanted - 1) for _ in range(20 if on_gpu else 1)]
        checks[f"ZeRO {stage}"] = {
            "passed": all(error < TOLERANCE for error in errors),
            "error_of_norm": max(errors),
        }
    if rank == 0:
        Path(folder, "checks.json").write_text(json.dumps(checks))
    dist.destroy_process_group()
