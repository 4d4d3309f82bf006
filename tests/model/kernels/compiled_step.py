"""Print the kernels that Triton builds for steps of the 7B model: `compiled_step.py LIBRARY CAPABILITY`."""

from __future__ import annotations

import json
import sys
from dataclasses import replace

import numpy as np
import torch
from fake_gpu import CARDS, fake_gpu, move_to_gpu
from torch._dynamo.utils import counters

from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.scales import nearest, table14
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

LENGTHS = (31_744, 32_768, 30_720)
"""The first pack compiles the kernels for all lengths."""
CONFIG = replace(
    TransformerConfig.preset(
        "7b", text_vocabulary=152_064, codebook_size=32_768, codebook_width=40, end_id=0
    ),
    layers=2,  # all layers share their kernels
)


def make_pack(length):
    """Captions with images at 256 pixels, and some padding."""
    schedule = nearest(table14(12), 1, 1)
    codes = np.zeros(schedule.tokens, np.int64)
    document = [TextPart([1] * 100), ImagePart(schedule, codes, codes)]
    return pack([document] * (length // (schedule.tokens + 102)), CONFIG, length)


def main(library, capability):
    packs = [make_pack(length) for length in LENGTHS]
    with init_on_meta():
        model = NextScaleTransformer(CONFIG)
    model.model.set_compilation(True)
    model.model.set_checkpointing(True)
    graphs = []
    with fake_gpu(library, CARDS[int(capability)]) as kernels:
        allocate(model, "cuda", torch.bfloat16)
        for batch in packs:
            model(move_to_gpu(batch)).loss_sum.backward()
            graphs.append(counters["stats"]["unique_graphs"])
    found = [
        {
            "name": kernel.name,
            "capability": kernel.metadata.target.arch,
            "shared": kernel.metadata.shared,
            "is_binary": kernel.asm["cubin"].startswith(b"\x7fELF"),
        }
        for kernel in kernels
    ]
    learnt = all(parameter.grad is not None for parameter in model.parameters())
    print(json.dumps({"kernels": found, "graphs": graphs, "learnt": learnt}))


if __name__ == "__main__":
    main(*sys.argv[1:])
