"""Time a training step, relative to VAR's own code at the same model size.

    python -m bench.training.train_step_var VAR_CHECKOUT [--cases 4x192 ...]

Both models have the same depth, width, heads, codebook and scales. Their layers do the same arithmetic: ours
gets one key and value head per query head, and a SwiGLU of 8/3 times the width. Both start from the same
image codes with one conditioning token per image, and sum the scales through a frozen codebook and four
residual convolutions. A step includes the loss over the codes, the backward pass, gradient clipping and a
fused AdamW update. Our step also packs the documents, which have two more positions each.

The models run in alternation on one thread in one process, so they share the allocator. The results are
medians of CPU time. `shares` breaks down each model's time in torch operators by kind of operator. `compiled`
is our model with a stage's `compile: true`; VAR is not compiled.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import redirect_stdout
from dataclasses import asdict
from pathlib import Path
from statistics import median
from types import SimpleNamespace
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from bench.generation.generate_var import CODE_WIDTH, HEAD_WIDTH, Case, cpu_seconds
from bench.harness import timed, write_result
from nextscale.infra.hardware.allocator import keep_freed_memory
from nextscale.jobs.common.training.optimizers.engine import GRADIENT_CLIP, start_engine
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.model.scales import square
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, pack

CLASSES, RATE, DECAY = 1000, 1e-4, 0.05
CASES = {
    "builtin": Case(4, 192, images=12, rounds=11, codes=256, sides=(1, 2, 3, 4, 6, 8)),
    "4x192": Case(4, 192, images=2, rounds=11),
    "6x384": Case(6, 384, images=1, rounds=7),
}


def main() -> None:
    """Time both models on the selected cases, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("var_checkout", type=Path, help="a checkout of FoundationVision/VAR")
    parser.add_argument("--cases", nargs="+", default=list(CASES), choices=CASES)
    options = parser.parse_args()
    if not (options.var_checkout / "models" / "var.py").is_file():
        parser.error(f"{options.var_checkout} has no models/var.py. Name a checkout of FoundationVision/VAR.")
    sys.path.append(str(options.var_checkout))
    torch.set_num_threads(1)
    torch.manual_seed(0)
    keep_freed_memory()
    figures: dict[str, Any] = {"method": "in turn, one thread, medians of CPU seconds"}
    for name in options.cases:
        figures[name] = asdict(CASES[name]) | compare(CASES[name])
        print(name, figures[name], flush=True)
    write_result("train-step-var", figures, ["torch"])


def compare(case: Case) -> dict[str, Any]:
    """Return the CPU seconds of our training step and VAR's, their ratio, and a breakdown by operator."""
    codes_BN = torch.randint(case.codes, (case.images, sum(side**2 for side in case.sides)))
    steps = {"ours": ours(case, codes_BN), "compiled": ours(case, codes_BN, True), "var": var(case, codes_BN)}
    first = {name: timed(step, "cpu") for name, step in steps.items()}  # Warm up and compile.
    rounds = [{name: cpu_seconds(step) for name, step in steps.items()} for _ in range(case.rounds)]
    figures: dict[str, Any] = {
        f"{name}_over_var": round(median(one[name] / one["var"] for one in rounds), 3)
        for name in ("ours", "compiled")
    } | {"seconds_to_compile": round(first["compiled"])}
    del steps["compiled"]  # Compiled operators cannot be timed one by one.
    for name, step in steps.items():
        figures[name] = {"seconds": round(median(one[name] for one in rounds), 3), "shares": shares(step)}
    return figures


def shares(step: Callable[[], object]) -> dict[str, float]:
    """Run a step, and return the fractions of its time in linear, attention and other operators.

    Output heads count as linear operators. View operators are left out.
    """
    seconds: dict[str, float] = defaultdict(float)

    class Timed(TorchDispatchMode):  # type: ignore[no-untyped-call]
        def __torch_dispatch__(self, operator: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
            start = time.process_time()
            result = operator(*args, **(kwargs or {}))
            if not operator.is_view:  # A view's time is nearly all measurement overhead.
                seconds[kind_of(operator.overloadpacket.__name__)] += time.process_time() - start
            return result

    with Timed():  # type: ignore[no-untyped-call]
        step()
    return {kind: round(taken / sum(seconds.values()), 3) for kind, taken in seconds.items()}


def kind_of(operator: str) -> str:
    """Classify a torch operator by its name as `linear`, `attention` or `other`."""
    if operator in ("mm", "addmm", "addmm_"):
        return "linear"
    is_attention = "bmm" in operator or "attention" in operator or operator.lstrip("_").startswith("softmax")
    return "attention" if is_attention else "other"


def ours(case: Case, codes_BN: Tensor, compiled: bool = False) -> Callable[[], object]:
    """Build our transformer, and return a function that runs one training step with the CPU engine."""
    config = TransformerConfig(
        hidden=case.width,
        layers=case.layers,
        heads=case.width // HEAD_WIDTH,
        kv_heads=case.width // HEAD_WIDTH,
        intermediate=case.width * 8 // 3,
        text_vocabulary=CLASSES,
        codebook_size=case.codes,
        codebook_width=CODE_WIDTH,
        end_id=0,
        input_features="accumulated",
        residual_convolutions=4,
        separate_heads=True,
    )
    model, schedule = NextScaleTransformer(config).train(), square(case.sides, 16)
    for name, parameter in model.visual.named_parameters():
        parameter.requires_grad_(not name.startswith(("codebook", "filters")))
    model.model.set_compilation(compiled)
    engine = start_engine(model, ALONE, None, DECAY, batches=1)
    documents: list[list[Part]] = [
        [TextPart([label], loss=False), ImagePart(schedule, codes_N, codes_N)]
        for label, codes_N in enumerate(codes_BN.numpy(), 1)
    ]
    return lambda: engine.update([pack(documents, config)], codes_BN.numel(), RATE)


def var(case: Case, codes_BN: Tensor) -> Callable[[], object]:
    """Build VAR's transformer, and return a function that runs one training step on the codes.

    The model follows VAR's `build_vae_var`. The step follows its `train_step`, without the tokenizer's
    encoding.
    """
    from models.quant import VectorQuantizer2  # type: ignore[import-not-found]
    from models.var import VAR  # type: ignore[import-not-found]

    quantizer = VectorQuantizer2(case.codes, CODE_WIDTH, using_znorm=False, v_patch_nums=case.sides)
    vae = SimpleNamespace(Cvae=CODE_WIDTH, vocab_size=case.codes, quantize=quantizer.requires_grad_(False))
    sizes = {"depth": case.layers, "embed_dim": case.width, "num_heads": case.width // HEAD_WIDTH}
    with redirect_stdout(None):
        network = VAR(
            vae, **sizes, drop_path_rate=case.layers / 240, attn_l2_norm=True, patch_nums=case.sides
        )
        network.init_weights(init_std=-1)
    optimizer = torch.optim.AdamW(network.parameters(), RATE, (0.9, 0.95), weight_decay=DECAY, fused=True)
    labels_B, lengths = torch.arange(1, case.images + 1), [side**2 for side in case.sides]

    def step() -> None:
        logits_BNV = network(labels_B, quantizer.idxBl_to_var_input(torch.split(codes_BN, lengths, dim=1)))
        torch.autograd.backward(nn.functional.cross_entropy(logits_BNV.flatten(0, 1), codes_BN.flatten()))
        nn.utils.clip_grad_norm_(network.parameters(), GRADIENT_CLIP)
        optimizer.step()
        optimizer.zero_grad()

    return step


if __name__ == "__main__":
    main()
