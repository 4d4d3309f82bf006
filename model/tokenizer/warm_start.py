"""Initialise each training stage of the tokenizer from the result of the previous stage (paper 3.1).

Shapes: B batch, H W pixels.
"""

from __future__ import annotations

import dataclasses
import re

import torch
from torch import Tensor

from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer.branches import PixelDecoder
from nextscale.model.tokenizer.codebook import fit_semantic_codes
from nextscale.model.tokenizer.tokenizer import ImageTokenizer

_SPREAD = 0.4
"""The half-width of the random ratio, around 0.5, at which widening a decoder splits a weight in two.

Widening duplicates each channel (Net2Net), and divides the weights that read it between the two copies.
"""


@torch.no_grad()
def take_pixel_branch(joint: ImageTokenizer, pixel: ImageTokenizer) -> None:
    """Copy the CNNs and the pixel codebook of the pixel-only tokenizer `pixel` into `joint`.

    Raises:
        ValueError: `pixel` does not have the configuration of `joint`'s pixel branch.
    """
    wanted, found = dataclasses.asdict(joint.config.pixel_branch()), dataclasses.asdict(pixel.config)
    # Ignore the semantic sizes. They come from a checkpoint that the pixel-only training never saw.
    semantic = {name for name in wanted if name.startswith(("vision", "teacher"))} - {"vision_patch"}
    compared = (name for name in wanted if name not in {"seed", *semantic})
    differ = {name: (wanted[name], found[name]) for name in compared if wanted[name] != found[name]}
    if differ:
        raise ValueError(f"the pixel branch has a different configuration; (expected, found): {differ}")
    joint.pixel_encoder.load_state_dict(pixel.pixel_encoder.state_dict())
    joint.pixel_decoder.load_state_dict(pixel.pixel_decoder.state_dict())
    joint.quantizer.pixel_VP.copy_(pixel.quantizer.pixel_VP)


@torch.no_grad()
def start_joint(
    joint: ImageTokenizer,
    pixel: ImageTokenizer,
    images_BCHW: Tensor,
    schedule: ScaleSchedule,
    generator: torch.Generator,
) -> None:
    """Initialise a two-branch tokenizer from a trained pixel-only one, and fit its semantic codes.

    Load the semantic encoder first. The pixel branch is copied. Each semantic code is then fitted to the
    semantic features of the cells to which the pixel branch assigned its index.

    Raises:
        ValueError: `pixel` does not have the configuration of `joint`'s pixel branch.
    """
    take_pixel_branch(joint, pixel)
    indices_BN = pixel.encode(images_BCHW, schedule)
    fit_semantic_codes(joint.quantizer, joint.features(images_BCHW), schedule, indices_BN, generator)


def enhanced_tokenizer(tokenizer: ImageTokenizer) -> ImageTokenizer:
    """Return a copy of a tokenizer whose pixel decoder has twice the width and depth, but the same output.

    Encoders and codes are unchanged, so indices stay the same.
    """
    enhanced = ImageTokenizer(tokenizer.config.enhanced())
    decoder = "pixel_decoder."
    kept = {name: v for name, v in tokenizer.state_dict().items() if not name.startswith(decoder)}
    enhanced.load_state_dict(kept, strict=False)
    generator = torch.Generator().manual_seed(tokenizer.config.seed)
    _widen(tokenizer.pixel_decoder, enhanced.pixel_decoder, generator)
    return enhanced


@torch.no_grad()
def _widen(small: PixelDecoder, large: PixelDecoder, generator: torch.Generator) -> None:
    """Set the weights of `large`, with twice the width and more blocks, so that it decodes like `small`.

    This follows Net2Net. Each channel is duplicated. Weights that read a duplicated channel are split between
    its two copies at a random ratio: the sum stays the same, but the copies learn different things. New
    blocks start as the identity. Norms keep their number of groups, so each group has the same channels,
    twice.
    """
    source = small.state_dict()
    for name, target in large.state_dict().items():
        if name in source:
            doubled = _double(source[name], target.shape, generator)
            if re.search(r"\.qkv\.(weight|bias)$", name):
                # Doubled channels double query-key products, but their divisor grows by sqrt(2).
                query, key, value = doubled.chunk(3)
                doubled = torch.cat([query / 2**0.5, key, value])
            target.copy_(doubled)
        elif re.search(r"\.(conv2|out)\.(weight|bias)$", name):  # Zero the last layer of each new block.
            target.zero_()


def _double(weight: Tensor, shape: torch.Size, generator: torch.Generator) -> Tensor:
    """Widen a weight to `shape` by duplicating channels, splitting each input channel's weight randomly."""
    if weight.shape[0] != shape[0]:
        weight = weight.repeat_interleave(2, dim=0)
    if weight.dim() > 1 and weight.shape[1] != shape[1]:
        share = 0.5 + _SPREAD * (2 * torch.rand(weight.shape, generator=generator) - 1)
        halves = torch.stack([weight * share, weight * (1 - share)], dim=2)
        weight = halves.flatten(1, 2)
    return weight
