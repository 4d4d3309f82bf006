"""Choose the fit of the recipe `folder`: the image size and training settings for this data and machine."""

from __future__ import annotations

import os
import sys
from collections.abc import Sequence
from typing import Any

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.errors import UserError
from nextscale.infra.gpu_presence import may_have_gpu
from nextscale.jobs.recipe import Recipe

LEVEL = "level"
_HELD_OUT = ("stages.alignment.packing.held_out", "stages.pretrain_256.packing.held_out")
FITTED_HELD_OUT = dict.fromkeys(_HELD_OUT, 0.12)
"""The held-out fraction of each stage in a fitted recipe.

Distances between generated and real images need a few dozen real images that were not trained on.
"""
_OWN_MODEL = ("model.preset", "model.pretrained")

YIELDS_TO = {
    LEVEL: (
        "levels",
        *(f"tokenizer.{key}" for key in ("preset", "pretrained", "level", "semantic", "joint")),
        "tokenizer.pixel.start_from",
        "tokenizer.decoder.start_from",
    ),
    "decoder": ("tokenizer.decoder",),
    "transformer": (*_OWN_MODEL, "stages.pretrain_256.start_from", "stages.alignment.min_workers"),
    "workers": (
        *_OWN_MODEL,
        *(
            f"stages.pretrain_256.{key}"
            for key in ("workers", "min_workers", "zero_stage", "offload_optimizer")
        ),
    ),
    "held_out": (*_HELD_OUT, "stages.alignment=", "stages.alignment.packing="),
    "encoder": tuple(
        f"curation.{key}"
        for key in ("t2i.embedding", "subject.encoder", "subject.min_similarity", "subject.max_similarity")
    ),
}
"""The recipe keys that disable each group of automatically chosen settings if the user overrides them.

Such a group is a part of a fit. The user's value is assumed to be meant for the recipe as written, so that
part is left out. If the `level` part is left out, all parts are. A key that ends in `=` matches only an
override that replaces that whole section.
"""

SIZES = (32, 64, 128, 256)
"""The image sizes that a fit can choose, in pixels per side."""
_MAX_CPU_PIXELS = 64
_MAX_TOO_SMALL_FRACTION = 0.2
"""The largest fraction of the images that may be too small for the chosen size."""
_IMAGES_FOR_ASPECT_RATIOS = 10_000
"""The minimum number of images for training with several aspect ratios.

With fewer images, a model learns each caption only at its own image's aspect ratio, so all are made square.
"""
_MAX_THREADS = 4
"""The maximum number of threads per training. Networks of this size gain little from more."""
_ENCODER = "facebook/dinov2-small"


def find_empty_fit(recipe: Recipe, asked: str) -> Fit | None:
    """Return a `Fit` without overrides if the recipe should run as written, or else None.

    None means that settings must be chosen for the user's images and machine. The recipe runs as written with
    `--fit off`, and with `--fit auto` on a cluster.

    Raises:
        UserError: `asked` is not a valid value of `--fit`.
    """
    if asked not in (known := ["auto", "off", *map(str, SIZES)]):
        raise UserError(f"no such value: {asked!r}", "--fit", f"Use one of {', '.join(known)}")
    if asked == "off":
        return Fit(pixels=None, reason="you asked for the recipe as it is written")
    if asked == "auto" and recipe.launcher != "in_process":
        return Fit(pixels=None, reason="the machines of a cluster are not known here")
    return None


def choose(recipe: Recipe, asked: str, downloads: bool) -> Fit:
    """Choose the image size and the tokenizer and transformer settings for the recipe `folder`.

    Call this only if `find_empty_fit` has returned None.

    Args:
        recipe: the recipe to fit, which names the image source and the device.
        asked: the value of `--fit`: `auto`, or a size in pixels.
        downloads: whether the pretrained image encoder may be downloaded to check that it is available.
    """
    pixels, reason = (
        _size(recipe, SIZES, _MAX_CPU_PIXELS) if asked == "auto" else (int(asked), "you asked for it")
    )
    parts = {
        LEVEL: _level(pixels, pixels == SIZES[-1] and _count(recipe) >= _IMAGES_FOR_ASPECT_RATIOS),
        "decoder": {"tokenizer.decoder": None},
        "transformer": _transformer(pixels),
        "workers": _one_worker("pretrain_256") if pixels <= _MAX_CPU_PIXELS else {},
        "held_out": dict(FITTED_HELD_OUT),
    }
    if _is_available(_ENCODER, downloads):
        encoder = {"kind": "transformers", "model": _ENCODER, "precision": "full"}
        parts["encoder"] = {"curation.subject.encoder": encoder}
    else:
        reason += f"; {_ENCODER} cannot be downloaded, so subject pairs get an encoder that is trained here"
    return Fit(pixels=pixels, reason=reason, parts=parts)


def _size(recipe: Recipe, known: Sequence[int], on_a_cpu: int) -> tuple[int, str]:
    """Return the largest image size that suits the machine and most of the images, and the reason for it."""
    has_gpu = uses_gpu(recipe)
    machine = "there is a GPU" if has_gpu else f"a CPU is fast enough only up to {on_a_cpu} pixels"
    sizes = [size for size in known if has_gpu or size <= on_a_cpu]
    if not (sides := _sides(recipe)):
        return sizes[-1], f"{machine}, and the sizes of the images are not known yet"
    lost = {size: sum(side < _least_side(size) for side in sides) for size in sizes}
    size = max((one for one in sizes if lost[one] <= _MAX_TOO_SMALL_FRACTION * len(sides)), default=sizes[0])
    images = f"{lost[size]} of {len(sides)} sampled images are too small for this size"
    larger = f" ({lost[2 * size]} for {2 * size})" if 2 * size in lost else ""
    return size, f"{machine}, and {images}{larger}"


def uses_gpu(recipe: Recipe) -> bool:
    """Return whether the recipe's trainings will run on a GPU of this machine."""
    return recipe.device == "cuda" or (recipe.device == "auto" and _has_gpu())


def _has_gpu() -> bool:
    if "torch" not in sys.modules and not may_have_gpu():  # A run that only curates never needs torch.
        return False
    import torch

    return torch.cuda.is_available()


def _sides(recipe: Recipe) -> Sequence[int]:
    from nextscale.jobs.estimate.sources import shorter_sides

    if "t2i" in recipe.expected:
        return []
    try:
        return shorter_sides(recipe.sources.t2i, recipe.curation.t2i.filters.max_bytes)
    except UserError:  # A run that needs the source reports the problem itself.
        return []


def _count(recipe: Recipe) -> float:
    from nextscale.jobs.estimate.sources import survey

    try:
        return survey(recipe, "t2i").count
    except UserError:
        return 0


def _least_side(pixels: int) -> int:
    from nextscale.jobs.media.images import MAX_ENLARGEMENT

    return round(pixels / MAX_ENLARGEMENT)


def _is_available(model: str, weights: bool) -> bool:
    from nextscale.model.hub import UnavailableError, local_folder

    try:
        local_folder(model, weights)
    except UnavailableError:
        return False
    return True


def _level(pixels: int, has_aspect_ratios: bool) -> dict[str, Any]:
    """Return the overrides for the resolution level, and for a tokenizer that has only the pixel branch.

    An image has 130 tokens up to 64 pixels, and 530 tokens above that.
    """
    is_small = pixels <= _MAX_CPU_PIXELS
    sides = [1, 2, 3, 4, 6, 8] if is_small else [1, 2, 3, 4, 6, 8, 12, 16]
    cell = pixels // sides[-1]
    square = {"levels.256.schedule": sides, "levels.256.scales": None, "levels.256.pad": True}
    sizes = {"codebook_size": 2048, "pixel_width": 16, "stem": cell // 2, "multipliers": [1, 2]}
    return ({} if has_aspect_ratios else square) | {
        "levels.256.cell": cell,
        "curation.t2i.filters.min_side": min(64, _least_side(pixels)),
        "tokenizer.sizes": sizes | {"latent_channels": 64},
        "tokenizer.codebook_fit": "damped",
        "tokenizer.batch_size": 16,
        # Starting a second worker would take as much time as the worker saves.
        "tokenizer.workers": 1,
        "tokenizer.threads": _threads(),
        "tokenizer.losses.clamp": True,
        "tokenizer.pixel.steps": 300 if is_small else 3000,
        "tokenizer.pixel.learning_rate": 1e-3,
        "tokenizer.pixel.warmup_steps": 20,
        "tokenizer.joint": None,
        # Small images have more detail per pixel, and a small dataset uses few codes.
        "tokenizer.min_psnr": 10,
        "tokenizer.min_codebook_use": 0.002,
    }


def _transformer(pixels: int) -> dict[str, Any]:
    """Return the overrides to train a transformer from scratch until it memorises a few hundred images."""
    is_small = pixels <= _MAX_CPU_PIXELS
    return {
        "model.input_features": "accumulated",
        "model.extra_inputs": ["position", "neighbours"],
        "model.separate_heads": True,
        "tokens.self_correction.probability": 0,
        # There is no language model to align with.
        "stages.alignment.steps": 1,
        "stages.alignment.workers": 1,
        "stages.pretrain_256.steps": 1400 if is_small else 5000,
        "stages.pretrain_256.learning_rate": 2e-3,
        "stages.pretrain_256.decay": 0.6,
        "stages.pretrain_256.final_learning_rate": 0.02,
        "stages.pretrain_256.scale_reweight": 0.5,
        "stages.pretrain_256.checkpoint_every": 200,
        # A step gets about eight images, and a pack still has room for a long caption or a video.
        "stages.pretrain_256.packing.fill": 0.29 if is_small else 0.95,
        "stages.pretrain_256.packing.oversize": "alone",
        "evaluation.prompts": "captions",
        "evaluation.sampling.guidance": 1.3,
        "evaluation.sampling.temperature": 0.8,
        "evaluation.sampling.final_temperature": 0.1,
    }


def _one_worker(stage: str) -> dict[str, Any]:
    """Return the overrides that train a stage on one worker, with one pack per step.

    A step on a few small images is too short to be worth splitting between processes.
    """
    settings = {"workers": 1, "packs_per_step": 1, "threads": _threads()}
    return {f"stages.{stage}.{key}": value for key, value in settings.items()}


def _threads() -> int:
    return min(cores(), _MAX_THREADS)


def cores() -> int:
    """Return the number of CPU cores that this process may use."""
    return len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
