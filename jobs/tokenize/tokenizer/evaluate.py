"""Measure a tokenizer's reconstruction quality and codebook usage at the end of its training.

Shapes: 1 image, 3 channels, H W pixels, V codebook rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from torch import Tensor

from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.sheets import reconstruction_grid
from nextscale.jobs.tokenize.tokenizer.dataset import Pictures
from nextscale.jobs.tokenize.tokenizer.metrics import ALL, ReconstructionMetrics, reconstruct
from nextscale.model.images.tensors import to_images
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer

SHOWN = 10
"""The number of held-out images shown in the grid of reconstructions."""

_USES = {"never": 0, "1 to 3 times": 3, "4 to 15": 15, "16 to 63": 63, "64 to 255": 255, "more": 2**62}
"""The bins of the code usage histogram: each label with the maximum number of uses in its bin."""


def evaluate(
    tokenizer: ImageTokenizer,
    pictures: Pictures,
    held_out: Sequence[int],
    schedules: Sequence[ScaleSchedule],
    output: Output,
) -> dict[str, Any]:
    """Evaluate a tokenizer on held-out images, and publish sample reconstructions and a code usage histogram.

    Returns:
        The mean `psnr` and `ssim`, the code statistics `codebook_use`, `dead_codes` and `perplexity` (see
        jobs.tokenizer.metrics), and the number of images as `held_out`.
    """
    metrics = ReconstructionMetrics(tokenizer.config.codebook_size)
    originals = []
    decoded = []
    for place, number in enumerate(held_out):
        original_13HW, schedule = pictures.one(number, schedules)
        decoded_13HW = reconstruct(tokenizer, original_13HW, schedule, metrics)
        if place < SHOWN:
            originals += to_images(original_13HW)
            decoded += to_images(decoded_13HW)
    grid = reconstruction_grid(originals, {"reconstructed": decoded}, title="Held-out images")
    output.picture("reconstructions", grid)
    title = "Codebook usage on held-out images"
    output.picture("codes", bar_chart(code_uses(metrics.code_counts()), title, "codes"))
    figures = metrics.compute()[ALL]
    names = ("psnr", "ssim", "codebook_use", "dead_codes", "perplexity")
    return {name: getattr(figures, name) for name in names} | {"held_out": len(held_out)}


def code_uses(counts_V: Tensor) -> dict[str, float]:
    """Return a histogram of how often the codes were used, in bins that grow by a factor of four."""
    bars, least = {}, 0
    for name, most in _USES.items():
        bars[name] = float(((counts_V >= least) & (counts_V <= most)).sum())
        least = most + 1
    return bars
