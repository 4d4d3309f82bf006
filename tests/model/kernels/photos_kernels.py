"""Print the kernels that Triton builds for a training step of `photos`.

Usage: `photos_kernels.py LIBRARY attention|all CAPABILITY...`. `attention` compiles attention and its mask,
and `all` also the rest of each layer. Only the decoder is run, because training compiles nothing else.
Every card gets FlexAttention here, also those that train with another attention.

Shapes: T positions of a pack, E hidden width.
"""

from __future__ import annotations

import json
import re
import sys
from dataclasses import replace

import numpy as np
import torch
import yaml
from fake_gpu import CARDS, fake_gpu, move_to_gpu

from nextscale.model.meta_init import allocate, init_on_meta
from nextscale.model.scales import square
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.attention import FlexPackedAttention
from nextscale.model.transformer.network.decoder import Decoder
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack
from nextscale.model.transformer.sequence.positions import rotations
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED

FOR_A_GPU = yaml.safe_load((SHIPPED / "photos.yaml").read_text())["fit"]["rules"]["transformer"]["values"]
LENGTH = FOR_A_GPU["stages.pretrain.packing.max_tokens"]
CONFIG = replace(
    TransformerConfig.preset("tiny", text_vocabulary=256, codebook_size=512, codebook_width=16, end_id=0),
    **FOR_A_GPU["model.sizes"] | {"layers": 1},  # All layers share their kernels.
    passes=16,
)
TENSOR_CORE_INSTRUCTION = re.compile(r"\b(mma\.sync|wgmma\.mma_async|tcgen05\.mma)\b")


def build_step(library, card, compile_layers):
    """Run a step with fp32 weights, under the card's autocast, and describe its kernels."""
    schedule = square([1, 2, 3, 4, 6, 8, 16, 32], cell=8)
    codes = np.zeros(schedule.tokens, np.int64)
    document = [TextPart([1] * 20), ImagePart(schedule, codes, codes)]
    batch = pack([document] * (LENGTH // (schedule.tokens + 22)), CONFIG, LENGTH)
    rotation = rotations(batch.positions_T3, CONFIG)
    with init_on_meta():
        decoder = Decoder(CONFIG)
    decoder.set_compilation(compile_layers)
    with fake_gpu(library, card) as kernels:
        allocate(decoder, "cuda", torch.float32)
        x_TE = torch.empty(LENGTH, CONFIG.hidden, device="cuda", requires_grad=True)
        with torch.autocast("cuda", torch.bfloat16 if card.capability >= 80 else torch.float16):
            hidden_TE = decoder(
                x_TE, [x.to("cuda") for x in rotation], FlexPackedAttention(move_to_gpu(batch))
            )
        hidden_TE.sum().backward()
    return [
        {
            "name": kernel.name,
            "capability": kernel.metadata.target.arch,
            "shared": kernel.metadata.shared,
            "is_binary": kernel.asm["cubin"].startswith(b"\x7fELF"),
            "uses_tensor_cores": bool(TENSOR_CORE_INSTRUCTION.search(kernel.asm["ptx"])),
        }
        for kernel in kernels
    ]


if __name__ == "__main__":
    library, scope, *capabilities = sys.argv[1:]
    print(json.dumps([build_step(library, CARDS[int(one)], scope == "all") for one in capabilities]))
