"""Measure the training and generation speed and memory of the largest model that fits on the GPU.

`gpu_test.py` runs these measurements. The weights are random. On a CPU, a tiny model is used instead, and
memory is not measured.
"""

from __future__ import annotations

import os
import re
import statistics
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import torch
import torch.distributed as dist

from bench.harness import timed
from bench.training import train_step
from nextscale.infra.hardware.machines import local_gpus
from nextscale.infra.hardware.nccl import nccl_transport
from nextscale.jobs.common.media.tensors import compute_dtype
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.evaluate.settings import Sampling
from nextscale.jobs.generate.device import tokenizer_dtype
from nextscale.jobs.generate.generator import Ask, Generator
from nextscale.jobs.plan.estimate.activations import (
    Learner,
    generation_bytes,
    tokenizer_inference_bytes,
    weights,
)
from nextscale.jobs.plan.estimate.gpu_cards import weakest_card
from nextscale.jobs.plan.estimate.hours import ASSUMED_TFLOPS
from nextscale.jobs.plan.estimate.loads import USABLE
from nextscale.jobs.plan.estimate.training_memory import TransformerTraining, count_transformer_parameters
from nextscale.model.memory import GIB
from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.scales import nearest, square, table14
from nextscale.model.text import load_text_tokenizer
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.attention import has_flex_attention
from nextscale.model.transformer.sequence.cost import document_flops
from nextscale.model.transformer.sequence.layout import pack

ROUNDS = 3
_SMALL: dict[str, Any] = {"hidden": 896, "heads": 14, "kv_heads": 2, "intermediate": 4864}
"""The layer dimensions of Qwen2.5-0.5B, which has 24 layers and is used by the `one-gpu` recipe."""


def training(device: str) -> dict[str, Any]:
    """Measure the throughput and peak memory of DeepSpeed training steps, beside the planner's estimates.

    Each step has two packs, and uses gradient checkpointing.
    """
    work = train_step.GPU if device == "cuda" else train_step.CPU
    dtype = compute_dtype(torch.device(device), allow_fp16=True)
    bucketed = device == "cuda" and not has_flex_attention(torch.cuda.get_device_capability())

    def planned(config: TransformerConfig) -> float:
        return TransformerTraining(
            Learner(config), work.length, checkpointing=True, batches=2, dtype=dtype, bucketed=bucketed
        ).peak

    config, place = _largest(device, planned), torch.device("cuda:0" if device == "cuda" else device)
    packs = train_step.fill(train_step.documents(work), work.length)[:2]
    batches = [pack(documents, config, work.length) for documents in packs]
    with TemporaryDirectory() as folder:
        os.environ |= {"NCCL_DEBUG": "INFO", "NCCL_DEBUG_FILE": (log := f"{folder}/nccl.log")}
        os.environ |= {"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"}
        backend = "nccl" if device == "cuda" else "gloo"
        dist.init_process_group(backend, f"file://{folder}/store", rank=0, world_size=1)
        dist.all_reduce(torch.zeros(1, device=place))
        chosen = re.search(r"Using network (.*)", Path(log).read_text()) if Path(log).exists() else None
        # Initialising on the device is faster, but the engine expects the fp32 weights on the host.
        with place:
            model = NextScaleTransformer(config).train().cpu()
        model.model.set_checkpointing(True)
        model.model.set_compilation(device == "cuda")
        engine = start_engine(model, World(0, 1, place, print), 1, 0.1, len(batches), dtype)
        weight, norms = sum(float(batch.weights_T.sum()) for batch in batches), []
        seconds, peak = _measure(lambda: norms.append(engine.update(batches, weight, 1e-5)[1]), device)
        dist.destroy_process_group()
    tflops = 3 * sum(document_flops(one, config) for documents in packs for one in documents) / seconds / 1e12
    most = weakest_card(local_gpus()).peak_tflops if device == "cuda" else None
    return {
        # In fp16, the first steps may overflow while the loss scale falls.
        "passed": all(0 < norm < float("inf") for norm in (norms[-1:] if engine.loss_scale else norms)),
        "model": {"hidden": config.hidden, "layers": config.layers, "positions": work.length},
        "tokens_per_second": round(sum(batch.spans[-1][1] for batch in batches) / seconds),
        "tflops": {"measured": round(tflops, 3), "plan": ASSUMED_TFLOPS},
        "mfu": most and round(tflops / most, 3),
        "gib": {"measured": peak, "plan": round(planned(config) / GIB, 2)},
        "nccl": {"chosen": chosen and chosen[1], "preflight": nccl_transport().name},
    }


def generation(device: str) -> dict[str, Any]:
    """Measure the time and peak memory of generating and decoding one image with guidance.

    On a GPU, the image is 1024x1024.
    """
    on_gpu, dtype = device == "cuda", compute_dtype(torch.device(device), allow_fp16=True)
    schedules = table14(18) if on_gpu else (square((1, 2, 4), 16),)
    schedule, sizes = (
        nearest(schedules, 1, 1),
        TokenizerConfig() if on_gpu else TokenizerConfig.preset("tiny"),
    )

    def planned(config: TransformerConfig) -> float:
        size = tokenizer_dtype(dtype).itemsize
        codes = generation_bytes(config, schedule, rows=2, dtype=dtype) + size * weights(sizes)
        decoding = tokenizer_inference_bytes("decode", sizes, schedule, 1) * size / 4
        return dtype.itemsize * count_transformer_parameters(Learner(config)).whole + max(codes, decoding)

    with torch.device(device):
        tokenizer = ImageTokenizer(sizes).eval()
    codebook = tokenizer.codebook()
    config = replace(_largest(device, planned), codebook_size=len(codebook), codebook_width=codebook.shape[1])
    for part in tokenizer.children():
        part.to(torch.float32 if part is tokenizer.quantizer else tokenizer_dtype(dtype))
    with init_on_meta():
        model = NextScaleTransformer(config).eval().requires_grad_(False)
    allocate(model, device, dtype)
    for weight in model.parameters():
        weight.normal_(std=0.02)
    generator = Generator(model, tokenizer, load_text_tokenizer(), schedules, schedule, "random")
    images = []
    seconds, peak = _measure(lambda: images.append(generator.write(Ask("a cat"), [0], Sampling())), device)
    return {
        "passed": all(len(written) == 1 for written in images),
        "model": {"hidden": config.hidden, "layers": config.layers, "pixels": schedule.width},
        "seconds": round(seconds, 3),
        "gib": {"measured": peak, "plan": round(planned(config) / GIB, 2)},
    }


def _largest(device: str, planned: Callable[[TransformerConfig], float]) -> TransformerConfig:
    """Return the configuration of the largest model whose `planned` memory fits on the GPU.

    This is the 7B model with as many layers as fit. If fewer than four fit, it is the 0.5B model with as many
    layers as fit. On a CPU, it is the tiny preset.
    """
    work = train_step.GPU if device == "cuda" else train_step.CPU
    ids = max(work.text_vocabulary, load_text_tokenizer().size)
    whole = TransformerConfig.preset(
        work.preset, text_vocabulary=ids, codebook_size=work.codebook_size, codebook_width=40, end_id=0
    )
    if device == "cpu":
        return whole
    room = USABLE * torch.cuda.mem_get_info()[0]
    shorter = (replace(whole, layers=layers) for layers in range(whole.layers, 3, -1))
    small = [replace(whole, **_SMALL, layers=layers) for layers in range(24, 0, -1)]
    return next((one for one in (*shorter, *small) if planned(one) <= room), small[-1])


def _measure(call: Callable[[], object], device: str) -> tuple[float, float | None]:
    """Return a call's median seconds and peak GPU tensor memory in GiB, after a first call that compiles.

    The memory is None on a CPU.
    """
    call()
    if device == "cuda":
        torch.cuda.reset_peak_memory_stats()
    seconds = statistics.median(timed(call, device) for _ in range(ROUNDS))
    return seconds, round(torch.cuda.max_memory_allocated() / GIB, 2) if device == "cuda" else None
