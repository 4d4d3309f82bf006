"""Print the planned and the counted GiB of compiled steps at the 7B's widths: `step_memory.py LIBRARY`."""

from __future__ import annotations

import json
import sys
from dataclasses import replace

import torch
from compiled_step import CONFIG, make_pack
from fake_gpu import CARDS, fake_gpu, move_to_gpu

from nextscale.jobs.plan.estimate.activations import Learner, transformer_step
from nextscale.model.memory import GIB, MemoryCounter
from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.transformer.model import NextScaleTransformer

POSITIONS = 32_768
CASES = {
    "all weights": (False, False),
    "all weights, checkpointing": (False, True),
    "alignment": (True, False),
    "alignment, checkpointing": (True, True),
}
"""Whether the language model is frozen, and whether layers are computed again."""


def free_gradient(weight):
    """As DeepSpeed does, once it has added it to its own."""
    weight.grad = None


def main(library):
    config, batch, found = replace(CONFIG, layers=6), make_pack(POSITIONS), {}
    planned = {
        name: transformer_step(
            Learner(config, frozen), POSITIONS, checkpointing, torch.bfloat16, compiled=True
        )
        for name, (frozen, checkpointing) in CASES.items()
    }
    with init_on_meta():
        model = NextScaleTransformer(config)
    model.model.set_compilation(True)
    with fake_gpu(library, CARDS[90], build=None):
        allocate(model, "cuda", torch.bfloat16)
        for weight in model.parameters():
            weight.register_post_accumulate_grad_hook(free_gradient)
        for name, (frozen, checkpointing) in CASES.items():
            model.requires_grad_(not frozen)
            for weight in model.new_parameters().values():
                weight.requires_grad_(True)
            model.model.set_checkpointing(checkpointing)
            with MemoryCounter("cuda") as memory:
                memory.add(model.parameters())
                weights = memory.now
                model(move_to_gpu(batch)).loss_sum.backward()
            found[name] = planned[name] / GIB, (memory.peak - weights) / GIB
    print(json.dumps(found))


if __name__ == "__main__":
    main(*sys.argv[1:])
