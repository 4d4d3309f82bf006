"""Print how far a GPU's attention, in Triton's interpreter, is from a CPU's.

Usage: `interpreted_attention.py LIBRARY CAPABILITY DTYPE WIDTH PASSES`. The interpreter computes with NumPy,
which has no bf16.

Shapes: T positions of a pack, H heads, G key and value heads, D width of a head.
"""

from __future__ import annotations

import json
import sys
from dataclasses import replace

import torch
from documents import CONFIG, image, text
from fake_gpu import CARDS, Values, fake_gpu, move_to_gpu

from nextscale.model.scales import square
from nextscale.model.transformer.network.attention import pack_attention
from nextscale.model.transformer.sequence.layout import pack

LENGTH, HEADS, GROUPS = 512, 2, 1
DOCUMENTS = [[text(40), image(square([1, 2, 4, 8, 14], cell=4))], [text(60)]]
"""With blocks that are whole, partly allowed and forbidden, a border inside one, and one of padding."""


def attend(batch, inputs, upstream_THD):
    """The result, and the gradients of queries, keys and values."""
    inputs = [x.requires_grad_() for x in inputs]
    mixed_THD = pack_attention(batch)(0, *inputs)
    return [mixed_THD.detach(), *torch.autograd.grad(mixed_THD, inputs, upstream_THD)]


def main(library, capability, dtype, width, passes):
    torch.manual_seed(0)
    batch = pack(DOCUMENTS, replace(CONFIG, passes=int(passes)), LENGTH)
    shapes = [(LENGTH, heads, int(width)) for heads in (HEADS, GROUPS, GROUPS, HEADS)]
    tensors = [torch.randn(shape).to(getattr(torch, dtype)) for shape in shapes]
    with fake_gpu(library, CARDS[int(capability)], build=None), Values() as values:
        *inputs, upstream_THD = (x.to("cuda") for x in tensors)
        found = [values.of(x) for x in attend(move_to_gpu(batch), inputs, upstream_THD)]

    def errors(batch):
        *inputs, upstream_THD = (x.float() for x in tensors)
        expected = attend(batch, inputs, upstream_THD)
        return [float((f - e).abs().max() / e.abs().max()) for f, e in zip(found, expected, strict=True)]

    causal = replace(batch, step_T=torch.arange(LENGTH))
    merged = replace(batch, document_T=batch.document_T.clamp(max=0), spans=((0, batch.spans[-1][1]),))
    found = {"same": errors(batch), "causal": errors(causal), "merged": errors(merged)}
    print(json.dumps(found | {"kernels": values.launched}))


if __name__ == "__main__":
    main(*sys.argv[1:])
