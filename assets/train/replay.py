"""This module declares the assets that sample images and texts from the base model before training.

Training on these samples (replay) limits catastrophic forgetting.
"""

from __future__ import annotations

from nextscale.assets.checks import CONSERVATION, UNIQUE_IDS
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.train.training import GPUS
from nextscale.infra.job import Resources
from nextscale.jobs.generate.replay.settings import ReplaySettings, ReplayTextSettings
from nextscale.jobs.recipe import Recipe


def assets(recipe: Recipe) -> list[JobAsset]:
    """Return the assets that generate the recipe's replay images and replay texts, if it has any."""
    return [*_image_assets(recipe), *_text_assets(recipe)]


def _text_assets(recipe: Recipe) -> list[JobAsset]:
    """Return the asset in which the base model writes texts, or an empty list if the recipe needs none."""
    texts, model = recipe.replay_texts, recipe.model
    if not (texts and model.pretrained):
        return []
    dialogues = texts.count_dialogues(recipe.stages.values())
    settings = ReplayTextSettings(
        model=model.pretrained,
        text_tokenizer=model.text_tokenizer,
        prose=texts.count - dialogues,
        dialogues=dialogues,
        tokens=texts.tokens,
    )
    return [
        JobAsset(
            key="text/replay",
            group="replay",
            job="nextscale.jobs.generate.replay.texts:run",
            area="curated/text/replay",
            inputs=(),
            settings=lambda _recipe, _partition: settings,
            description="Texts that the base model wrote, which the stages mix in to keep its language.",
            checks=(CONSERVATION, UNIQUE_IDS),
            tokens="replay_text",
            has_images=False,
            resources=Resources(gpus=GPUS[recipe.device]),
        )
    ]


def _image_assets(recipe: Recipe) -> list[JobAsset]:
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
