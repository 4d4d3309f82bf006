"""Time image generation with a KV cache, compiled, and with one full forward pass per scale.

The weights are random, since speed does not depend on them. All versions sample from the same seeds with
guidance. They run in alternation, and medians are reported. The first compiled image includes compile time,
apart from what an earlier run left in torch's disk cache.

The lower bound (`floor_seconds`) is the time that the generation's FLOPs would take at the device's matrix
multiplication speed, which is measured with one large product. The script needs only torch, transformers and
safetensors:

    python -m bench.generation.generate [--device cuda] [--preset 7b] [--level 1024] [--batch 1]

On a GPU, the full passes are skipped, and decoding the image is timed too.
"""

from __future__ import annotations

import argparse
import statistics
from functools import partial
from typing import Any

import torch
from torch import Tensor

from bench.harness import seconds_in_turn, timed, write_result
from nextscale.model.flops import generation_flops, level_schedule
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.generate import generate_indices
from nextscale.model.transformer.generation.sampling import SamplingOptions, pick
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

PACKAGES = ["torch", "transformers"]
SAMPLING = SamplingOptions(guidance=3.0, top_k=1)
TEXT_VOCABULARY, CODES, CODE_WIDTH = 152_064, 32_768, 40
PAPER_SECONDS = 5.0
"""The paper's time to generate a 1024x1024 image, in seconds, from its abstract."""


def main() -> None:
    """Time each way of generating, and write the result file."""
    options = parse()
    torch.manual_seed(0)
    schedule = level_schedule(options.level)
    model = make_model(options)
    prompts = [torch.randint(1, 1000, (options.prompt,)).tolist() for _ in range(options.batch)]
    seeds = list(range(options.batch))

    def cached(compiled: bool) -> Tensor:
        model.model.set_compilation(compiled)
        return generate_indices(model, prompts, schedule, SAMPLING, seeds)

    versions = {"cached": partial(cached, False), "compiled": partial(cached, True)}
    if options.device == "cpu":
        versions["full passes"] = partial(full_passes, model, prompts, schedule)
    first = timed(versions["compiled"], options.device)
    made = {name: run() for name, run in versions.items()}
    seconds = seconds_in_turn(versions, options.runs, options.device)
    figures: dict[str, Any] = {
        name: {
            "seconds": seconds[name],
            "over_cached": seconds[name] / seconds["cached"],
            "same_codes": float((made[name] == made["cached"]).float().mean()),
        }
        for name in versions
    }
    figures["compiled"]["first_seconds"] = first
    flops = options.batch * sum(
        generation_flops(model.config, schedule, prefix, codes_only=True).total
        for prefix in (options.prompt, 0)
    )
    speed = matrix_speed(options)
    figures["cached"] |= {
        "seconds_per_image": seconds["cached"] / options.batch,
        "tflops_per_second": flops / seconds["cached"] / 1e12,
        "floor_seconds": flops / speed,
        "over_floor": seconds["cached"] * speed / flops,
    }
    if options.device == "cuda":
        figures["decode_seconds"] = decode_seconds(made["cached"], schedule, options)
        if options.level == 1024:
            figures["paper_seconds"] = PAPER_SECONDS
    settings = vars(options) | {
        "threads": torch.get_num_threads(),
        "parameters": sum(p.numel() for p in model.parameters()),
    }
    if options.device == "cuda":
        settings["gpu"] = torch.cuda.get_device_name()
    figures["matrix_tflops_per_second"] = speed / 1e12
    print(figures)
    write_result("generate", {"settings": settings} | figures, PACKAGES, options.device)


def parse() -> argparse.Namespace:
    """Parse the command-line arguments."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--device", default="cpu", choices=["cpu", "cuda"])
    parser.add_argument("--preset", default="tiny")
    parser.add_argument("--level", type=int, default=256, choices=[256, 512, 1024])
    parser.add_argument("--batch", type=int, default=1, help="images per batch")
    parser.add_argument("--prompt", type=int, default=100, help="text ids per prompt")
    parser.add_argument("--runs", type=int, default=3, help="runs of each, alternating, after a warm-up")
    return parser.parse_args()


def make_model(options: argparse.Namespace) -> NextScaleTransformer:
    """Build the transformer with random weights, in bf16 on a GPU and in fp32 on a CPU."""
    config = TransformerConfig.preset(
        options.preset,
        text_vocabulary=TEXT_VOCABULARY if options.device == "cuda" else 1024,
        codebook_size=CODES if options.device == "cuda" else 1024,
        codebook_width=CODE_WIDTH,
        end_id=0,
    )
    dtype = torch.bfloat16 if options.device == "cuda" else torch.float32
    before = torch.get_default_dtype()
    torch.set_default_dtype(dtype)
    try:
        with torch.device(options.device):
            return NextScaleTransformer(config).eval()
    finally:
        torch.set_default_dtype(before)


@torch.no_grad()
def full_passes(model: NextScaleTransformer, prompts: list[list[int]], schedule: ScaleSchedule) -> Tensor:
    """Generate the image codes for each prompt without a KV cache, as a baseline.

    Every scale runs the whole document through the model again, once with the prompt and once without.
    """
    made = []
    for seed, prompt in enumerate(prompts):
        generator = torch.Generator().manual_seed(seed)
        codes_N = torch.empty(0, dtype=torch.int64)
        for scale in range(1, len(schedule.grids) + 1):
            seen = ScaleSchedule("seen", schedule.grids[:scale], schedule.cell)
            conditional_LV, nothing_LV = (last_logits(model, text, codes_N, seen) for text in (prompt, []))
            guided_LV = nothing_LV + SAMPLING.guidance * (conditional_LV - nothing_LV)
            uniforms_L = torch.rand(len(guided_LV), generator=generator)
            drawn_L = pick(guided_LV, uniforms_L, SAMPLING.temperature, SAMPLING.top_k, SAMPLING.top_p)
            codes_N = torch.cat([codes_N, drawn_L])
        made.append(codes_N)
    return torch.stack(made)


def last_logits(
    model: NextScaleTransformer, prompt: list[int], codes_N: Tensor, seen: ScaleSchedule
) -> Tensor:
    """Return the logits [L, V] of the last scale in `seen`, from one pass over the prompt and codes."""
    codes = torch.nn.functional.pad(codes_N, (0, seen.lengths[-1])).numpy()
    batch = pack([[TextPart(prompt), ImagePart(seen, codes, codes)]], model.config)
    # The last position is `<eoi>`.
    return model.code_logits(model.hidden(batch)[-1 - seen.lengths[-1] : -1])


@torch.no_grad()
def matrix_speed(options: argparse.Namespace) -> float:
    """Measure the device's FLOPs per second on a large matrix product in the model's dtype."""
    size, dtype = (8192, torch.bfloat16) if options.device == "cuda" else (1024, torch.float32)
    a, b = (torch.randn(size, size, device=options.device, dtype=dtype) for _ in range(2))
    torch.mm(a, b)
    seconds = statistics.median(timed(lambda: torch.mm(a, b), options.device) for _ in range(10))
    return 2 * size**3 / seconds


@torch.no_grad()
def decode_seconds(codes_BN: Tensor, schedule: ScaleSchedule, options: argparse.Namespace) -> float:
    """Return the median seconds that the full-size tokenizer takes to decode the codes to pixels."""
    tokenizer = ImageTokenizer(TokenizerConfig.preset("nextflow")).eval().to(options.device)
    tokenizer.decode(codes_BN, schedule)
    runs = range(options.runs)
    return statistics.median(
        timed(lambda: tokenizer.decode(codes_BN, schedule), options.device) for _ in runs
    )


if __name__ == "__main__":
    main()
