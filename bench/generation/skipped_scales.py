"""Measure the time saved and the quality lost when generation skips the last scales.

    python -m bench.generation.skipped_scales [--model builtin] [--prompts FILE] [--count 100]

Each prompt is generated with every number of skipped scales in turn, from the same seed and on one thread.
Times are CPU time and include decoding. `psnr` compares with the image generated at all scales. Without
`--prompts`, the script uses random prompts about synthetic scenes, and `right` is the fraction of images that
match their prompt exactly.
"""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from typing import Any

import numpy as np
import torch

import nextscale
from bench.harness import write_result
from bench.quality.scenes import share
from nextscale.jobs.sample_data.scenes.prompts import random_prompts
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.model.scales import nearest

MOST_SKIPPED = 3


def main() -> None:
    """Generate the prompts with each number of skipped scales, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--model", default="builtin", help="as for `nextscale generate`")
    parser.add_argument("--prompts", type=Path, help="a prompt in each line")
    parser.add_argument("--count", type=int, default=100, help="of prompts")
    options = parser.parse_args()
    torch.set_num_threads(1)
    model = nextscale.load(options.model, device="cpu")
    scenes = [] if options.prompts else random_prompts(1_000_000, options.count)
    prompts = [one.text for one in scenes] or options.prompts.read_text().splitlines()[: options.count]
    lengths = nearest(model.trained.levels[model.trained.level].schedules(), 1, 1).lengths
    seconds = np.zeros(min(MOST_SKIPPED + 1, len(lengths)))
    images: list[list[Any]] = [[] for _ in seconds]
    model.generate(prompts[0])  # Warm up.
    for prompt in prompts:
        for skipped, made in enumerate(images):
            start = time.process_time()
            made += model.generate(prompt, skipped_scales=skipped)
            seconds[skipped] += time.process_time() - start
    figures: dict[str, Any] = {"method": "in turn, one thread, CPU time", "prompts": len(prompts)}
    for skipped, made in enumerate(images):
        row: dict[str, Any] = {
            "codes": sum(lengths[: len(lengths) - skipped]) / sum(lengths),
            "time": seconds[skipped] / seconds[0],
        }
        if skipped:
            row["psnr"] = 10 * np.log10(
                255**2 / np.square(np.array(made, float) - np.array(images[0])).mean()
            )
        if scenes:
            row["right"] = share(
                verify(image, one.truth).passed for image, one in zip(made, scenes, strict=True)
            )
        figures[f"skipped {skipped}"] = row
    write_result(f"skipped-scales-{Path(options.model).name}", figures, ["torch"])


if __name__ == "__main__":
    main()
