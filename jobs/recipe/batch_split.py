"""Split the batch of a training among a number of GPUs.

A training is named by the dotted key of its section: `stages.<name>`, `reinforcement` or `tokenizer`. The fit
applies these splits, and the check before a run suggests them. A batch grows only as far as it must to give
every worker the same amount of work.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from dataclasses import dataclass

from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import Reinforcement, _reward_gpus
from nextscale.jobs.train.settings import Stage

MIN_PACK_TOKENS = 8192
"""The length below which no pack is shortened. Shorter packs are badly filled, and reject long documents."""

_TEXT_TOKENS = 1024
"""The room for text that a shortened pack keeps beside the frames of the longest clip."""


@dataclass(frozen=True)
class Split:
    """The settings with which a training uses a number of GPUs."""

    values: dict[str, int]
    """The workers and the batch, by dotted key."""
    batch_key: str
    """The dotted key of the training's batch size."""
    growth: float
    """The size of the new batch as a multiple of the old one, in tokens, images or prompts."""


def split_batch(
    recipe: Recipe, training: str, gpus: int, is_fixed: Callable[[str], bool] = lambda _: False
) -> Split | None:
    """Return the settings that split a training's batch among GPUs, or None if there is no such training.

    Args:
        training: the dotted key of the training's section.
        is_fixed: a function that says whether the value at a dotted key must stay. Fixed workers get a batch
            that suits them. A fixed batch gets as many workers as it has work for.
    """
    if training == "tokenizer":  # Even a frozen tokenizer's batch must be a multiple of its workers.
        return _split_images(recipe, gpus, is_fixed)
    if training == "reinforcement" and (rl := recipe.reinforcement):
        gpus = max(1, gpus - count_actor_gpus(rl, recipe.vlm))
        return _split_items(training, "prompts_per_step", rl.prompts_per_step, rl.workers, gpus, is_fixed)
    if training.startswith("stages.") and (stage := recipe.stages.get(training.removeprefix("stages."))):
        return _split_packs(recipe, training, stage, gpus, is_fixed)
    return None


def count_actor_gpus(section: Reinforcement, vlm: VlmSettings | None = None) -> int:
    """Return the number of GPUs that GRPO's workers must leave to its rollout actors and to its rewards."""
    return section.rollout_actors + math.ceil(_reward_gpus(section, vlm))


def _split_items(
    training: str, name: str, batch: int, workers: int, gpus: int, is_fixed: Callable[[str], bool]
) -> Split:
    """Split a batch of packs or prompts. It need not divide evenly, because a worker can get a filler."""
    workers_key, batch_key, before = f"{training}.workers", f"{training}.{name}", batch
    if not is_fixed(workers_key):
        # A fixed batch gets the fewest workers that finish it as soon as all GPUs would.
        workers = math.ceil(batch / math.ceil(batch / gpus)) if is_fixed(batch_key) else gpus
    if not is_fixed(batch_key):
        batch = _round_up(batch, workers)
    return Split({workers_key: workers, batch_key: batch}, batch_key, batch / before)


def _split_packs(
    recipe: Recipe, training: str, stage: Stage, gpus: int, is_fixed: Callable[[str], bool]
) -> Split:
    """Split a stage's batch into more packs, and shorten the packs so that a step keeps its tokens."""
    split = _split_items(training, "packs_per_step", stage.packs_per_step, stage.workers, gpus, is_fixed)
    key, length = f"{training}.packing.max_tokens", stage.packing.max_tokens
    packs = split.values[split.batch_key]
    levels = [recipe.levels[name] for name in stage.levels]
    clip = max(level.max_frames * one.tokens for level in levels for one in level.schedules())
    shorter = max(MIN_PACK_TOKENS, clip + _TEXT_TOKENS, math.ceil(length * stage.packs_per_step / packs))
    if is_fixed(key) or shorter >= length:
        return split
    return Split(split.values | {key: shorter}, split.batch_key, split.growth * shorter / length)


def _split_images(recipe: Recipe, gpus: int, is_fixed: Callable[[str], bool]) -> Split:
    """Split the tokenizer's batch, which must divide evenly at every level."""
    section, workers_key, batch_key = recipe.tokenizer, "tokenizer.workers", "tokenizer.batch_size"
    batch, workers = section.batch_size, section.workers
    sizes = [] if section.is_frozen else section.batch_sizes([recipe.levels[name] for name in section.levels])
    unit = math.lcm(*(batch // size for size in sizes))
    if not is_fixed(workers_key):
        workers = max(n for n in range(1, gpus + 1) if not is_fixed(batch_key) or batch % (n * unit) == 0)
    grown = _round_up(batch, workers * unit)
    return Split({workers_key: workers, batch_key: grown}, batch_key, grown / batch)


def _round_up(number: int, multiple: int) -> int:
    return math.ceil(number / multiple) * multiple
