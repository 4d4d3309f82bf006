"""Decide how many GRPO groups share one micro-batch of the update on a GPU.

A forward and a backward pass of a small model take as many kernel launches for several groups as for one.
The loss is a sum over images, so sharing changes the gradient only by rounding.
"""

from __future__ import annotations

from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.reinforce.settings import Reinforcement
from nextscale.model.devices import count_free_bytes
from nextscale.model.inference.batch_size import PROMPT_POSITIONS, count_branches
from nextscale.model.inference.generator import Generator, of_images

_USED_FRACTION = 0.25
"""The fraction of the free memory that a shared micro-batch may take.

It is small, because the optimizer and the rewards are loaded later, and running out of memory restarts
the workers.
"""


def saves_memory(section: Reinforcement) -> bool:
    """Return whether the settings save memory by dividing groups or by checkpointing."""
    return section.pictures_per_batch < section.pictures_per_prompt or section.gradient_checkpointing


def count_merged_groups(world: World, generator: Generator, section: Reinforcement, groups: int) -> int:
    """Return how many of a worker's `groups` share a micro-batch. All workers must call this together.

    The result is 1 on a CPU, if the settings save memory, and after a GPU has run out of memory.
    """
    if world.device.type != "cuda" or saves_memory(section) or world.saves_memory:
        return 1
    config, schedule = generator.transformer.config, max(generator.schedules, key=lambda one: one.tokens)
    # Assume the worst usual case, which is a long prompt with an input image, in fp32.
    trained = sum(schedule.lengths[: section.scales])
    rows = section.pictures_per_prompt * count_branches(of_images(section.sampling), schedule, True)
    activations = config.layers * (12 * config.hidden + 4 * config.intermediate)
    values = (PROMPT_POSITIONS + schedule.tokens + trained) * activations + 8 * trained * config.codebook_size
    fitting = int(_USED_FRACTION * count_free_bytes(world.device) // (4 * rows * values))
    return max(1, min(groups, *world.gather(fitting)))
