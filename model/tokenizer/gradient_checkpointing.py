"""Enable gradient checkpointing in the image tokenizer's networks."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from torch import nn
from torch.utils.checkpoint import checkpoint

from nextscale.model.tokenizer.tokenizer import ImageTokenizer


def checkpoint_blocks(tokenizer: ImageTokenizer) -> None:
    """Enable gradient checkpointing for every trainable block of a tokenizer, in place.

    Only each block's input is kept, and the backward pass repeats the block's forward pass. Losses, gradients
    and the names of weights stay the same.
    """
    for block in _blocks(tokenizer):
        if any(weight.requires_grad for weight in block.parameters()):
            block.forward = partial(checkpoint, block.forward, use_reentrant=False)


def _blocks(tokenizer: ImageTokenizer) -> Iterator[nn.Module]:
    for cnn in (tokenizer.pixel_encoder, tokenizer.pixel_decoder):
        yield from (*cnn.middle, cnn.leave)
        for name, parts in cnn.levels.named_modules():
            if name.endswith((".blocks", ".attentions")):
                yield from parts.children()
            elif name.endswith(".resize"):
                yield parts
    if tokenizer.semantic_encoder and tokenizer.semantic_decoder:
        encoder = tokenizer.semantic_encoder.core.encoder
        # DINOv2 calls them `layer`.
        yield from encoder.layers if hasattr(encoder, "layers") else encoder.layer
        yield from tokenizer.semantic_decoder.blocks
