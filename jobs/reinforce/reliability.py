"""Test before training whether each reward ranks the images of a group reliably.

GRPO learns only from the order of the rewards within a group. If that order changes when the images are
cropped a little, or decoded by the published decoder instead of the small one, the reward is mostly noise.

Shapes: G images of a group.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import replace

import numpy as np
from PIL import Image

from nextscale.jobs.reinforce.groups import draw_groups, order_of
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rewards import Pictures, Score, list_training_rewards
from nextscale.jobs.reinforce.settings import Reinforcement
from nextscale.model.inference.generator import Generator

RELIABLE = 0.5
"""The least mean rank correlation at which a reward is called reliable."""

_MIN_IMAGES = 3
"""The smallest group with a meaningful rank correlation."""

_ROUND = -1
"""The number of the round from which the seeds are derived. No rollout has this number."""

ScoreImages = Callable[[str, Prompt, Pictures], list[Score] | None]
"""A function that scores a prompt's images with the named reward, as `rewards.score` does."""


def report_reliability(
    generator: Generator, section: Reinforcement, prompts: Sequence[Prompt], seed: int, score: ScoreImages
) -> list[str]:
    """Score `reliability_groups` groups and altered copies of them, and return a log line for each reward."""
    section = section.model_copy(update={"completions": 1})
    correlations = {name: defaultdict[str, list[float]](list) for name in section.rewards}

    def score_all(prompt: Prompt, images: Pictures) -> dict[str, list[float]]:
        rewards = section.rewards.items()
        return {name: list_training_rewards(one, score(name, prompt, images) or []) for name, one in rewards}

    orders = [
        order_of(generator, prompts[place * len(prompts) // section.reliability_groups], seed, _ROUND, place)
        for place in range(section.reliability_groups)
    ]
    for order, (drawn, images) in zip(orders, draw_groups(generator, section, orders), strict=True):
        copies = {"slightly cropped copies": list(map(_crop_slightly, images))}
        if generator.small_decoder is not None:
            published = replace(generator, small_decoder=None, schedule=order.schedule)
            scales = len(order.schedule.grids) - section.sampling.skipped_scales
            copies["the published decoder's images"] = published.pictures(list(drawn.codes_GCN[:, 0]), scales)
        original = score_all(order.prompt, images)
        for change, altered in copies.items():
            for name, values in score_all(order.prompt, altered).items():
                if (correlation := correlate_ranks(original[name], values)) is not None:
                    correlations[name][change].append(correlation)
    return [f"reward {name}: {_describe(found)}" for name, found in correlations.items()]


def correlate_ranks(original: Sequence[float], altered: Sequence[float]) -> float | None:
    """Return Spearman's correlation of two scorings of a group, leaving out images with a NaN.

    The result is None if the original scores rank too few images, and 0 if only the altered scores all tie.
    """
    values_2G = np.array([original, altered])
    values_2G = values_2G[:, np.isfinite(values_2G).all(0)]
    # These are the ranks minus their mean, times two. Tied scores share a rank.
    ranks_2G = np.sign(values_2G[:, :, None] - values_2G[:, None]).sum(2)
    if ranks_2G.shape[1] < _MIN_IMAGES or not ranks_2G[0].any():
        return None
    return float(np.corrcoef(ranks_2G)[0, 1]) if ranks_2G[1].any() else 0.0


def _crop_slightly(image: Image.Image) -> Image.Image:
    """Remove a 32nd from the left and the top, which moves the image against an encoder's patches."""
    return image.resize(
        image.size, Image.Resampling.LANCZOS, (image.width / 32, image.height / 32, *image.size)
    )


def _describe(correlations: dict[str, list[float]]) -> str:
    if not correlations:
        return f"its reliability is unknown, because no group has {_MIN_IMAGES} scores that are not all equal"
    means = {change: float(np.mean(values)) for change, values in correlations.items()}
    listed = ", ".join(f"{mean:.2f} with {change}" for change, mean in means.items())
    evidence = f"(rank correlation {listed}; groups: {min(map(len, correlations.values()))})"
    if min(means.values()) >= RELIABLE:
        return f"ranks images reliably {evidence}"
    return f"ranks images unreliably {evidence}; GRPO may learn little from it"
