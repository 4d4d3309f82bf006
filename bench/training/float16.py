"""Compare a few training steps of SmolLM2-135M in fp16 with the same steps in fp32, on a CPU.

    python -m bench.training.float16

Each step has a paragraph of prose and a captioned image of shapes. The fp16 runs use the attention of a T4,
once under autocast and once with DeepSpeed's fp16 weights. The noise is the difference between two runs in
fp32 that read the same documents in another order. The first gradient of each run is compared with that of
fp32 too, beside bf16's. Matrix products are computed as tensor cores compute them: from fp16 factors, summed
in fp32, and rounded to fp16.
"""

from __future__ import annotations

import copy
from collections.abc import Sequence
from contextlib import nullcontext
from typing import Any
from unittest.mock import patch

import numpy as np
import torch
import torch.distributed as dist
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode

import nextscale
from bench.gpu.gpu_agreement import PROMPTS, closeness, generate_examples
from bench.harness import write_result
from nextscale.jobs.common.models.load import new_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.optimizers.deepspeed_setup import import_deepspeed
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.train.held_out.prose import read_paragraphs
from nextscale.model.exports.text_loading import load_text
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention
from nextscale.model.transformer.sequence.layout import ImagePart, PackedBatch, Part, TextPart, pack

NAME = "HuggingFaceTB/SmolLM2-135M-Instruct"
STEPS, LEARNING_RATE = 8, 1e-4

_GRADIENT_STRIDE = 97
"""The distance between the gradient's elements that are compared, which saves memory."""
_PRODUCTS = {torch.ops.aten.mm.default, torch.ops.aten.addmm.default, torch.ops.aten.bmm.default}


class TensorCores(TorchDispatchMode):  # type: ignore[no-untyped-call]
    """A mode that computes fp16 matrix products in fp32 and rounds them. Most CPUs are far slower in fp16."""

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if operation in _PRODUCTS and args[0].dtype == torch.float16:
            return operation(*(one.float() for one in args), **(kwargs or {})).half()
        return operation(*args, **(kwargs or {}))


def prepare(steps: int) -> tuple[NextScaleTransformer, list[PackedBatch], PackedBatch]:
    """Return the untrained model, a batch for each step, and a batch of other documents to measure."""
    torch.manual_seed(0)
    text, tokenizer = load_text(NAME), nextscale.load("builtin", device="cpu").tokenizer
    model = new_transformer(Model(pretrained=NAME), tokenizer).train()
    _, schedule, codes_BN = generate_examples()
    examples: list[list[Part]] = [
        [TextPart(text.encode(prompt), False), ImagePart(schedule, codes_N, codes_N)]
        for prompt, codes_N in zip(PROMPTS, codes_BN.numpy(), strict=True)
    ]
    *images, held_out = examples
    *texts, held_out_text = ([TextPart(text.encode(one)[:96])] for one in read_paragraphs())
    documents: list[Sequence[Sequence[Part]]] = [
        [texts[step % len(texts)], images[step % len(images)]] for step in range(steps)
    ]
    return (
        model,
        [pack(one, model.config) for one in documents],
        pack([held_out_text, held_out], model.config),
    )


def train(
    model: NextScaleTransformer,
    batches: Sequence[PackedBatch],
    held_out: PackedBatch,
    dtype: torch.dtype,
    zero_stage: int | None = None,
) -> dict[str, Any]:
    """Train a copy of the model for one step on each batch, and return its losses and first gradient."""
    model, is_half, sizes = copy.deepcopy(model), dtype == torch.float16, list[Tensor]()
    for layer in model.model.layers:
        layer.register_forward_hook(
            lambda _layer, _inputs, result: sizes.append(result[0].abs().max().detach())
        )
    if zero_stage and not dist.is_initialized():
        dist.init_process_group("gloo", store=dist.HashStore(), rank=0, world_size=1)  # type: ignore[attr-defined]
    # DeepSpeed refuses fp16 on a CPU that only emulates it.
    with patch.object(
        type(import_deepspeed(ALONE.device).get_accelerator()), "is_fp16_supported", lambda _: True
    ):
        engine = start_engine(model, ALONE, zero_stage, 0.05, 1, dtype)
    as_on_t4 = patch("nextscale.model.transformer.model.pack_attention", BucketedAttention)
    losses, norms, gradient = [], [], None
    with as_on_t4 if is_half else nullcontext(), TensorCores():  # type: ignore[no-untyped-call]
        [before] = engine.measure([held_out])
        for batch in batches:
            [report], norm = engine.update([batch], float(batch.weights_T.sum()), LEARNING_RATE)
            losses.append(float(report.loss_sum.detach() / report.weight_sum))
            norms.append(norm)
            if gradient is None:  # After one step, Adam's mean is a multiple of the gradient.
                means = (mean for name, mean in engine.tensors() if name.endswith("/exp_avg"))
                gradient = torch.cat([mean.flatten()[::_GRADIENT_STRIDE].clone() for mean in means])
        [after] = engine.measure([held_out])
    return {
        "gradient": gradient,
        "losses": losses,
        "held_out_loss": [float(report.loss_sum / report.weight_sum) for report in (before, after)],
        "overflows": int((~np.isfinite(norms)).sum()),
        "loss_scale": engine.loss_scale and engine.loss_scale.scale,
        "largest_activation": round(float(max(sizes))),
    }


def compare(steps: int) -> dict[str, dict[str, Any]]:
    """Return the results of each run by its name, with the relative error of its first gradient."""
    model, batches, held_out = prepare(steps)
    runs = {
        "fp32": train(model, batches, held_out, torch.float32),
        "fp32, another order": train(model, batches[::-1], held_out, torch.float32),
        "fp16, autocast": train(model, batches, held_out, torch.float16),
        "fp16, DeepSpeed": train(model, batches, held_out, torch.float16, zero_stage=1),
        "bf16, autocast": train(model, batches, held_out, torch.bfloat16),
    }
    gradients = {name: run.pop("gradient") for name, run in runs.items()}
    return {
        name: run | {"gradient_error": 1 - closeness(gradients[name], gradients["fp32"])}
        for name, run in runs.items()
    }


if __name__ == "__main__":
    write_result("float16", compare(STEPS), ["torch", "deepspeed", "transformers"])
