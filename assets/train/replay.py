"""This module declares the asset that samples images from the base model before fine-tuning.

Training on these samples (replay) limits catastrophic forgetting.
"""

from __future__ import annotations

from nextscale.assets.checks import CONSERVATION, UNIQUE_IDS
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train.training import GPUS
from nextscale.infra.job import Resources
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.generate.replay.settings import ReplaySettings


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the asset that samples replay images from the base model, or an empty list if replay is off."""
    replay, model = recipe.replay, recipe.model.pretrained
    if not (replay and replay.is_on and replay.prompts and model):
        return []
    settings = ReplaySettings(model=model, prompts=replay.prompts, images=replay.images)
    return [
        JobAsset(
            key="t2i/replay",
            group="replay",
            job="nextscale.jobs.generate.replay.run:run",
            area="curated/t2i/replay",
            inputs=(),
            settings=lambda _recipe, _partition: settings,
            description="Samples from the base model, replayed in every stage to limit forgetting.",
            checks=(CONSERVATION, UNIQUE_IDS),
            tokens="replay",
            resources=Resources(gpus=GPUS[recipe.device]),
        )
    ]
