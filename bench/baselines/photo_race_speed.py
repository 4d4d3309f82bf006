"""Time image generation for the four models of the comparison on photographs, on one core.

    python -m bench.baselines.photo_race_speed TOKENIZER VAR_CHECKOUT

The sizes and sampling settings come from the results of `photo_race.py`. The weights are random, because the
time does not depend on their values. Run this on an idle machine.

Shapes: P latent channels, h w cells.
"""

from __future__ import annotations

import argparse
import json
from functools import partial
from pathlib import Path

import torch

from bench.baselines.photo_race import build_model
from bench.baselines.photo_race_data import CLASSES, SCHEDULE
from bench.harness import RESULTS, seconds_in_turn, write_result
from nextscale.infra.hardware.allocator import keep_freed_memory
from nextscale.model.tokenizer import ImageTokenizer

_BATCHES, _ROUNDS = (1, 10), 15


@torch.no_grad()
def time_generation(tokenizer: ImageTokenizer, var_checkout: Path) -> dict[str, dict[str, float]]:
    """Return the seconds per image of each model by batch size, and of the decoder that all models share."""
    results = json.loads((RESULTS / "photo-race-cpu.json").read_bytes())["figures"]["models"]
    samplers = {}
    for name, result in results.items():
        model = build_model(tokenizer, var_checkout, name, 0, result["search"]["chosen"]).eval()
        samplers[name] = partial(model.sample_latents, **result["sampling"]["chosen"])
    figures = {}
    for batch in _BATCHES:
        labels = torch.arange(batch) % len(CLASSES)
        calls = {name: partial(sample, labels, 0) for name, sample in samplers.items()}
        if batch == 1:
            latents_1Phw = calls["flow"]()
            calls["decoder"] = partial(tokenizer.reconstruct, latents_1Phw, SCHEDULE)
        seconds = seconds_in_turn(calls, _ROUNDS, "cpu")
        figures[f"batch {batch}"] = {name: round(total / batch, 4) for name, total in seconds.items()}
    return figures


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("tokenizer", type=Path, help="the tokenizer's folder in the model flowers-v2")
    parser.add_argument("var_checkout", type=Path, help="a checkout of FoundationVision/VAR")
    options = parser.parse_args()
    torch.set_num_threads(1)
    torch.set_flush_denormal(True)
    keep_freed_memory()
    times = time_generation(ImageTokenizer.from_pretrained(options.tokenizer).eval(), options.var_checkout)
    write_result("photo-race-speed", {"seconds_per_image": times}, ["diffusers", "torch"])
