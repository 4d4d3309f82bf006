"""Choose the settings of the recipe `photos` for a new home, and say what its data can teach."""

from __future__ import annotations

from typing import Any

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.errors import UserError
from nextscale.jobs.curate.t2i.settings import MainSubject
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.fit_choice import (
    LEVEL,
    _count,
    _one_worker,
    _size,
    find_empty_fit,
    uses_gpu,
)

PHOTOS = "photos"

_SIZES = (128, 256)
"""The supported image sides, in pixels. A smaller photograph has too few of the autoencoder's 8x8 cells."""

_CPU_IMAGES, _CPU_STEPS = 400, 1400
"""The numbers of photos and of training steps on a CPU, for which two cores take less than 45 minutes."""

_FOR_MANY_PHOTOS_ON_A_CPU: dict[str, Any] = {
    "tokens.views.flip": False,  # A mirror image takes as long to encode as another photo.
    "stages.pretrain.packing.held_out": 0.1,  # The Fréchet distance, precision and recall need 32 photos.
}

_LESSONS = {
    200: "the model will memorise them, and vary them little. For a single subject, --recipe finetune "
    "--set model.pretrained=flowers-v2 is faster",
    20_000: "enough for a few kinds of thing, if each fills a few hundred similar photos; not for varied "
    "scenes, faces or words that the captions rarely use",
    float("inf"): "enough for many kinds of thing, given a GPU, a larger model and more steps: docs/gpus.md",
}
"""Messages that tell the user what a model can learn from a dataset of a given size.

Each key is an exclusive upper bound on the number of images.
"""

_FOR_A_GPU: dict[str, Any] = {
    "model.sizes": {"hidden": 512, "layers": 8, "heads": 8, "kv_heads": 8, "intermediate": 1408},
    "stages.pretrain.steps": 20_000,
    "stages.pretrain.learning_rate": 4e-3,
    "stages.pretrain.warmup_steps": 200,
    "stages.pretrain.checkpoint_every": 1000,
    "stages.pretrain.packing.max_tokens": 32_768,
}


def choose(recipe: Recipe, asked: str) -> Fit:
    """Choose the image size and training settings of the recipe `photos` for this machine and its images.

    Args:
        recipe: the recipe with the user's overrides, which name the images and the device.
        asked: the value of `--fit`: `auto`, `off` or an image side in pixels.

    Raises:
        UserError: the value is unknown, or the size is too small for photographs.
    """
    if fit := find_empty_fit(recipe, asked):
        # A cluster's hardware is unknown here, but passes and cropping help on any hardware.
        return fit if asked == "off" else fit.model_copy(update={"parts": _build_quality_parts(_SIZES[0])})
    if asked != "auto" and int(asked) not in _SIZES:
        raise UserError(f"photographs need more than {asked} pixels", "--fit", "Use 128 or 256")
    pixels, reason = _size(recipe, _SIZES, _SIZES[0]) if asked == "auto" else (int(asked), "you asked for it")
    level: dict[str, Any] = {}
    if pixels > _SIZES[0]:
        sides = [*recipe.levels["photo"].schedule, 32]
        level = {"levels.photo.schedule": sides, "curation.t2i.filters.min_side": pixels // 2}
    if uses_gpu(recipe):
        parts = {LEVEL: level | {"tokens.device": "cuda"}, "transformer": _FOR_A_GPU}
        parts |= _build_quality_parts(pixels)
    else:
        parts = {LEVEL: level, "workers": _one_worker("pretrain")}
        parts["transformer"] = {"stages.pretrain.steps": _CPU_STEPS}
        if _count(recipe) > _CPU_IMAGES // 2:
            parts["many_photos"] = _FOR_MANY_PHOTOS_ON_A_CPU
        parts |= _build_quality_parts(pixels, _CPU_IMAGES)
    return Fit(pixels=pixels, reason=reason, parts=parts)


def _build_quality_parts(pixels: int, max_images: int | None = None) -> dict[str, dict[str, Any]]:
    """Return overrides that predict each scale in several passes, and crop photos to their main subject.

    The overrides are in two named groups. They are not in the recipe's file, because homes that began without
    them would train again.
    """
    subject = MainSubject(min_side=pixels * 7 // 8, max_images=max_images)
    return {
        "passes": {"model.passes": 16},
        "subject": {"curation.t2i.main_subject": subject.model_dump(mode="json", exclude_none=True)},
    }


def what_it_can_learn(recipe: Recipe) -> str | None:
    """Return a message about the number of images and what they can teach, or None if it is unknown."""
    if not (images := _count(recipe)):
        return None
    subject = recipe.curation.t2i.main_subject
    if subject and subject.max_images and images > subject.max_images:
        return (
            f"data: about {images:,.0f} images, of which each drop keeps the {subject.max_images:,} most "
            "typical. To keep more, set curation.t2i.main_subject.max_images and stages.pretrain.steps"
        )
    lesson = next(text for limit, text in _LESSONS.items() if images < limit)
    return f"data: about {images:,.0f} images; {lesson}"
