"""Load the outputs of a home's trainings as a `Generator`, for evaluations and GRPO."""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import replace

import torch

from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.models.load import model_hash
from nextscale.jobs.common.models.output_folders import OUTPUTS
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.generate.device import find_required_dtype
from nextscale.model.diffusion.settings import Refiner
from nextscale.model.inference.device import choose_device
from nextscale.model.inference.generator import (
    Ask,
    Generator,
    MapImages,
    TotalProgress,
    refined_by,
    sample_seeds,
)
from nextscale.model.inference.outputs import Generation
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level
from nextscale.model.transformer.generation.generate import Progress


def load_generator(
    checkpoint: str,
    tokenizer: str,
    level: Level,
    text_tokenizer: str,
    aspect: tuple[int, int] = (1, 1),
    show_scales: bool = False,
    device: str | torch.device | None = None,
    dtype: str | torch.dtype | None = None,
    inference: Inference | None = None,
) -> Generator:
    """Load the outputs of `training/<stage>` and `tokenizer/decoder`. See `Generator.load`.

    `inference` is the recipe's section, which says how a CPU runs the image tokenizer, and may ask for fp32
    on a GPU.
    """
    device = choose_device(device)
    dtype = dtype or find_required_dtype(inference)
    runner = Runner(str(device), inference) if inference else None
    prepare = runner.prepare_tokenizer if runner else None
    loaded = Generator.load(
        checkpoint, tokenizer, level, text_tokenizer, aspect, show_scales, device, dtype, OUTPUTS, prepare
    )
    return replace(loaded, map_images=choose_image_mapping(runner)) if runner else loaded


def choose_image_mapping(runner: Runner) -> MapImages | None:
    """Return the `Generator.map_images` for a tokenizer that a runner has prepared."""
    return runner.map_images if runner.uses_fast_kernels else None


def generate(
    checkpoint: str,
    tokenizer: str,
    level: Level,
    asks: Sequence[Ask],
    *,
    text_tokenizer: str,
    samples: int,
    seed: int,
    sampling: Sampling,
    aspect: tuple[int, int] = (1, 1),
    show_scales: bool = False,
    refiner: Refiner | None = None,
    progress: Progress | None = None,
) -> Generation:
    """Load a model, and generate `samples` outputs for each request in `asks`.

    Args:
        checkpoint: the output folder of `training/<stage>`.
        tokenizer: the output folder of `tokenizer/decoder`.
        level: the resolution level. Images use its schedule nearest to `aspect`.
        show_scales: whether to return the intermediate image after every scale.
        refiner: a diffusion decoder that replaces the tokenizer's decoder.
        progress: a callback that receives the counts of scales, tokens and refined images over all requests.

    Raises:
        UserError: a folder holds no finished model, a request is invalid, or the model has diverged.
    """
    generator = load_generator(checkpoint, tokenizer, level, text_tokenizer, aspect, show_scales)
    generator = generator.refining(refiner)
    seeds = {ask.prompt: sample_seeds(seed, ask.prompt, samples) for ask in asks}
    whole = TotalProgress(progress, len(asks)) if progress else None
    written = []
    for ask in asks:
        written.append(generator.write(ask, seeds[ask.prompt], sampling, whole))
        if whole:
            whole.next()
    made_by = {
        "prompts": seeds,
        "mode": asks[0].mode,
        "images": [hashlib.sha256(image.tobytes()).hexdigest() for image in asks[0].images],
        "schedule": generator.schedule.name,
        "sampling": sampling.describe(),
        "model": model_hash(checkpoint),
        "tokenizer": model_hash(tokenizer),
        **refined_by(refiner, OUTPUTS),
    }
    return Generation([ask.prompt for ask in asks], written, made_by)
