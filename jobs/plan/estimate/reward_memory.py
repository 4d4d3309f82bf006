"""Estimate the GPU memory of the reward models' networks from their configurations, without their weights."""

from __future__ import annotations

from contextlib import suppress

import transformers

from nextscale.jobs.common.models.load import published_folder
from nextscale.jobs.plan.estimate.activations import count_parameters
from nextscale.jobs.plan.estimate.networks import semantic_step
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import (
    ClipReward,
    EncoderReward,
    LooksReward,
    ReinforceSettings,
    _rewards_with_networks,
)
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.hub import PIN, open_clip_name
from nextscale.model.memory import GIB
from nextscale.model.meta_init import init_on_meta

UNKNOWN_BYTES = 5 * GIB
"""The assumed GPU memory of a reward of unknown size. Both towers of SigLIP2-SO400M fit in it in fp32."""

_BYTES_PER_PARAMETER, _BATCH_BYTES = 4.5, GIB / 4
"""The bytes for each fp32 weight with its share of the activations, and the further bytes of a small batch.

A larger batch needs no room, because it is halved when the GPU runs out of memory.
"""

KNOWN_ENCODERS = {
    "facebook/dinov2-small": (22e6, 0.0),
    "google/siglip-base-patch16-224": (93e6, 110e6),
    "hf-hub:timm/ViT-SO400M-16-SigLIP2-384": (428e6, 708e6),
}
"""The sizes of the vision and text towers of the shipped rewards, in parameters, to plan without a hub."""


def estimate_reward_bytes(
    recipe: Recipe, settings: ReinforceSettings, unknown: float = UNKNOWN_BYTES
) -> float:
    """Return the GPU memory of the built-in rewards' networks in one process, in bytes.

    An encoder that several rewards share counts once. Its text tower counts only if a reward embeds prompts.

    Args:
        unknown: the bytes to assume for a detector, or for an encoder whose configuration cannot be read.
    """
    section = settings.reinforcement
    needs_text: dict[str | None, bool] = {}
    total = 0.0
    for name in _rewards_with_networks(section, recipe.inference):
        reward = section.rewards[name]
        if isinstance(reward, EncoderReward):
            encoder = reward.chosen_encoder
            model = settings.semantic if encoder.kind == "semantic" else encoder.model
            needs_text[model] = needs_text.get(model, False) or isinstance(reward, ClipReward)
        elif isinstance(reward, LooksReward):
            total += _estimate_encoder_bytes(recipe, reward.predictor.clip, False) or unknown
        else:
            total += unknown
    return total + sum(_estimate_encoder_bytes(recipe, *one) or unknown for one in needs_text.items())


def count_tower_parameters(name: str) -> tuple[float, float]:
    """Count the parameters of the vision and text towers of an encoder from transformers or open_clip.

    Raises:
        ValueError: the configuration is unavailable, or describes an unsupported model.
    """
    if name.startswith(("hf-hub:", "local-dir:")):
        from nextscale.jobs.common.encoders.open_clip_model import build_without_weights

        model, _ = build_without_weights(open_clip_name(name, weights=False))
        vision = model.visual
    else:
        with published_folder(name) as place:
            config = read_encoder_config(place)
        with init_on_meta():
            model = getattr(transformers, config.architecture)(config.whole)
        vision = model.vision_model if config.has_text else model
    return count_parameters(vision), count_parameters(model) - count_parameters(vision)


def _estimate_encoder_bytes(recipe: Recipe, name: str | None, needs_text: bool) -> float | None:
    """Return an encoder's bytes, or None if they are unknown. No name means the project's own encoder."""
    if name is None:
        return _BYTES_PER_PARAMETER * semantic_step(recipe).weights + _BATCH_BYTES
    # open_clip and transformers have no common exception class. The check of the models reports the cause.
    with suppress(Exception):
        vision, text = KNOWN_ENCODERS.get(name.partition(PIN)[0]) or count_tower_parameters(name)
        return _BYTES_PER_PARAMETER * (vision + text * needs_text) + _BATCH_BYTES
    return None
