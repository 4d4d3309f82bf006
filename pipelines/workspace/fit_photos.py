"""The size of the recipe `photos`, and what it can learn."""

from __future__ import annotations

from typing import Any

from nextscale.assets.home.history.fit import Fit
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.fit_choice import LEVEL, _count, _one_worker, _size, uses_gpu

PHOTOS = "photos"

_SIZES = (128, 256)
"""Pixels per side. Below them, the autoencoder's 8x8 cells are too few for a photograph."""

_LESSONS = {
    200: "the model will memorise them, and vary them little. For a single subject, --recipe finetune "
    "--set model.pretrained=flowers is faster",
    20_000: "enough for a few kinds of thing, if each fills a few hundred similar photos; not for varied "
    "scenes, faces or words that the captions rarely use",
    float("inf"): "enough for many kinds of thing, given a GPU, a larger model and more steps: docs/gpus.md",
}
"""What fewer than so many images can teach."""

_FOR_A_GPU: dict[str, Any] = {
    "model.sizes": {"hidden": 512, "layers": 8, "heads": 8, "kv_heads": 8, "intermediate": 1408},
    "stages.pretrain.steps": 20_000,
    "stages.pretrain.learning_rate": 4e-3,
    "stages.pretrain.warmup_steps": 200,
    "stages.pretrain.checkpoint_every": 1000,
    "stages.pretrain.packing.max_tokens": 32_768,
}


def choose(recipe: Recipe, asked: str) -> Fit:
    """The fit for a value of `--fit` other than `off`.

    Raises:
        UserError: the size is too small.
    """
    if asked != "auto" and int(asked) not in _SIZES:
        raise UserError(f"photographs need more than {asked} pixels", "--fit", "Use 128 or 256")
    pixels, reason = _size(recipe, _SIZES, _SIZES[0]) if asked == "auto" else (int(asked), "you asked for it")
    level: dict[str, Any] = {}
    if pixels > _SIZES[0]:
        sides = [*recipe.levels["photo"].schedule, 32]
        level = {"levels.photo.schedule": sides, "curation.t2i.filters.min_side": pixels // 2}
    if uses_gpu(recipe):
        parts = {LEVEL: level | {"tokens.device": "cuda"}, "transformer": _FOR_A_GPU}
    else:
        parts = {LEVEL: level, "workers": _one_worker("pretrain")}
    return Fit(pixels=pixels, reason=reason, parts=parts)


def what_it_can_learn(recipe: Recipe) -> str | None:
    """A line about the number of images, if it is known."""
    images = _count(recipe)
    lesson = next(text for limit, text in _LESSONS.items() if images < limit)
    return f"data: about {images:,.0f} images; {lesson}" if images else None
