"""Time the generation of an image's codes, relative to VAR's own code at the same model size.

    python -m bench.generation.generate_var VAR_CHECKOUT [--cases 4x192 ...]

Both models have the same depth, width, heads, codebook and scales. Their layers do the same arithmetic: ours
gets one key and value head per query head, and a SwiGLU of 8/3 times the width. Both read the sum of all
scales through four residual convolutions, are conditioned on one token, apply guidance at every scale, and
decode no pixels. The weights are random. The models run in alternation on one thread, and the results are
medians of CPU time.

`plain` samples from all codes. `truncated` samples with top_k 900 and top_p 0.95, as VAR's demo does.
`products` is the part of our time that goes into matrix products and attention, which VAR computes with the
same kernels.
"""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stdout
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from statistics import median
from types import SimpleNamespace
from typing import Any

import torch
from torch.utils._python_dispatch import TorchDispatchMode

from bench.harness import write_result
from nextscale.model.scales import square
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.generate import generate_indices
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.model import NextScaleTransformer

CODE_WIDTH, HEAD_WIDTH, GUIDANCE = 32, 64, 2.5
SAMPLERS = {"plain": (0, 1.0), "truncated": (900, 0.95)}
PRODUCTS = ("linear", "scaled_dot_product_attention")


@dataclass(frozen=True)
class Case:
    """One benchmark case: the size of both models, the batch size and the number of timing rounds.

    The codebook size and the scales default to VAR's.
    """

    layers: int
    width: int
    images: int = 1
    rounds: int = 5
    codes: int = 4096
    sides: tuple[int, ...] = (1, 2, 3, 4, 5, 6, 8, 10, 13, 16)


CASES = {
    "builtin": Case(4, 192, rounds=15, codes=256, sides=(1, 2, 3, 4, 6, 8)),
    "builtin, 8 images": Case(4, 192, 8, codes=256, sides=(1, 2, 3, 4, 6, 8)),
    "4x192": Case(4, 192),
    "6x384": Case(6, 384),
    "12x768": Case(12, 768, rounds=3),
}


def main() -> None:
    """Time both models on the selected cases, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("var_checkout", type=Path, help="a checkout of FoundationVision/VAR")
    parser.add_argument("--cases", nargs="+", default=list(CASES), choices=CASES)
    options = parser.parse_args()
    if not (options.var_checkout / "models" / "var.py").is_file():
        raise SystemExit(
            f"{options.var_checkout} has no models/var.py. Name a checkout of FoundationVision/VAR."
        )
    sys.path.append(str(options.var_checkout))
    torch.set_num_threads(1)
    torch.manual_seed(0)
    figures: dict[str, Any] = {"method": "in turn, one thread, medians of CPU seconds"}
    for name in options.cases:
        figures[name] = asdict(CASES[name]) | compare(CASES[name])
        print(name, figures[name], flush=True)
    write_result("generate-var", figures, ["torch"])


def compare(case: Case) -> dict[str, Any]:
    """Return the median CPU seconds of our generation and of VAR's, and their ratio, for each sampler."""
    sides = {"ours": ours(case), "var": var(case)}
    calls = {
        f"{sampler} {name}": partial(side, min(top_k, case.codes), top_p)
        for sampler, (top_k, top_p) in SAMPLERS.items()
        for name, side in sides.items()
    }
    calls["plain var"]()  # Warm up.
    products = Products.seconds_of(calls["plain ours"])
    found = [{name: cpu_seconds(call) for name, call in calls.items()} for _ in range(case.rounds)]
    figures: dict[str, Any] = {
        sampler: {
            **{f"{name}_seconds": median(one[f"{sampler} {name}"] for one in found) for name in sides},
            "ours_over_var": median(one[f"{sampler} ours"] / one[f"{sampler} var"] for one in found),
        }
        for sampler in SAMPLERS
    }
    products = median(
        [products, *(Products.seconds_of(calls["plain ours"]) for _ in range(case.rounds // 2))]
    )
    figures["plain"]["products_over_var"] = products / figures["plain"]["var_seconds"]
    return figures


def cpu_seconds(call: Callable[[], object]) -> float:
    """Run a function once, and return the CPU seconds that it took."""
    start = time.process_time()
    call()
    return time.process_time() - start


class Products(TorchDispatchMode):
    """A torch dispatch mode that sums the CPU time spent in linear layers and attention."""

    seconds = 0.0

    @classmethod
    def seconds_of(cls, call: Callable[[], object]) -> float:
        """Run a function once, and return the CPU seconds that it spent in linear layers and attention."""
        with cls() as products:  # type: ignore[no-untyped-call]
            call()
        return float(products.seconds)

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        start = time.process_time()
        result = operation(*args, **(kwargs or {}))
        if operation.overloadpacket.__name__ in PRODUCTS:
            self.seconds += time.process_time() - start
        return result


def ours(case: Case) -> Callable[[int, float], object]:
    """Build our transformer, and return a function that generates codes given `top_k` and `top_p`."""
    config = TransformerConfig(
        hidden=case.width,
        layers=case.layers,
        heads=case.width // HEAD_WIDTH,
        kv_heads=case.width // HEAD_WIDTH,
        intermediate=case.width * 8 // 3,
        text_vocabulary=1000,
        codebook_size=case.codes,
        codebook_width=CODE_WIDTH,
        end_id=0,
        input_features="accumulated",
        residual_convolutions=4,
    )
    model, schedule = NextScaleTransformer(config).eval(), square(case.sides, 16)
    prompts = [[1 + number] for number in range(case.images)]

    def generate(top_k: int, top_p: float) -> object:
        sampling = SamplingOptions(guidance=GUIDANCE, top_k=top_k, top_p=top_p)
        return generate_indices(model, prompts, schedule, sampling, range(case.images))

    return generate


def var(case: Case) -> Callable[[int, float], object]:
    """Build VAR as its `build_vae_var` does, and return a function of `top_k` and `top_p` that generates."""
    from models.quant import VectorQuantizer2  # type: ignore[import-not-found]
    from models.var import VAR  # type: ignore[import-not-found]

    quantizer = VectorQuantizer2(case.codes, CODE_WIDTH, using_znorm=False, v_patch_nums=case.sides)
    vae = SimpleNamespace(Cvae=CODE_WIDTH, vocab_size=case.codes, quantize=quantizer, fhat_to_img=lambda x: x)
    sizes = {"depth": case.layers, "embed_dim": case.width, "num_heads": case.width // HEAD_WIDTH}
    with redirect_stdout(None):
        network = VAR(vae, **sizes, attn_l2_norm=True, patch_nums=case.sides).eval()
        network.init_weights(init_std=-1)
    labels_B = torch.arange(case.images)

    def generate(top_k: int, top_p: float) -> object:
        return network.autoregressive_infer_cfg(case.images, labels_B, 0, GUIDANCE - 1, top_k, top_p % 1)

    return generate


if __name__ == "__main__":
    main()
