"""Bytes of the image tokenizer's tensors at their peak, in training and in use.

Weights are counted on the real modules. Activations are formulas, block by block, which tests hold against
those modules. `size` is the bytes of a number in convolutions and products: 2 under a GPU's autocast, else 4.
Norms compute in fp32 either way.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import cache
from itertools import pairwise

from torch import nn

from nextscale.model._unallocated import unallocated
from nextscale.model.scales import ScaleSchedule
from nextscale.model.semantic import CONTEXT
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.losses import PatchDiscriminator

_VGG_WEIGHTS = 14_714_688
_VGG_MAPS, _VGG_POOLED, _VGG_COMPARED = 270, 30, 122
"""Numbers per pixel in VGG-16: of all convolutions, of all poolings, and of the five that LPIPS compares."""
_DISCRIMINATOR_MAPS = 92
"""Numbers per pixel that the discriminator keeps."""


@dataclass(frozen=True)
class _Block:
    """Bytes for one image."""

    given: float
    """Its input, which is all that a checkpointed block keeps."""
    kept: float
    """For the backward pass."""
    work: float
    """Besides that, while it runs."""


@dataclass(frozen=True)
class Training:
    """What a worker of one of the tokenizer's stages computes."""

    config: TokenizerConfig
    decoder_alone: bool = False
    perceptual: bool = False
    judged: bool = False
    averaged: bool = False
    checkpointing: bool = False
    workers: int = 1
    size: int = 2

    def peak(self, schedule: ScaleSchedule, share: int, at_once: int) -> float:
        """In a step with `share` images of a schedule, in micro-batches of `at_once`."""
        pixels, size = schedule.width * schedule.height, self.size
        held = most = 0.0
        for block in self._blocks(schedule):
            most = max(most, held + block.kept + block.work)
            held += block.given if self.checkpointing else block.kept
        judge = self.judged * _DISCRIMINATOR_MAPS * size * pixels
        lpips = self.perceptual * _lpips(size) * pixels
        most = max(most, held + lpips + judge * (at_once == share))
        if self.decoder_alone:
            most = max(most, _encoding(self.config, schedule))
        images = (3 * share + 4 * at_once) * 3 * 4 * pixels  # with reconstructions, differences and gradients
        judging = share * 2.3 * judge  # its own step sees images and reconstructions, and has work space
        return self.state + images + max(at_once * most, judging)

    @property
    def learning(self) -> int:
        """The number of weights that change."""
        return _weights(self.config)["pixel_decoder"] if self.decoder_alone else weights(self.config)

    @property
    def state(self) -> float:
        """Of weights, gradients, moments and all their copies."""
        teacher = 0 if self.decoder_alone else _weights(self.config).get("semantic_encoder", 0)
        frozen = (1 + self.averaged) * weights(self.config) + teacher + self.perceptual * _VGG_WEIGHTS
        buckets, cast = 4 * (self.workers > 1), _cast(self.size)
        return 4 * frozen + (12 + buckets + cast) * self.learning + self.judged * 16 * _judge_weights()

    def _blocks(self, schedule: ScaleSchedule) -> Iterator[_Block]:
        config, size, cells = self.config, self.size, schedule.lengths[-1]
        if not self.decoder_alone:
            yield from _encoder(config, cells, size)
        if not self.decoder_alone and config.semantic_width:
            width = config.semantic_decoder_width
            vision = _layer(config.vision_width, config.vision_intermediate, cells, size)
            yield from [vision] * config.vision_layers
            layers = config.semantic_decoder_layers + 1  # one stands for the heads
            yield from [_layer(width, 4 * width, cells, size)] * layers
        yield from _decoder(config, cells, size)


@dataclass(frozen=True)
class Tower:
    """A vision transformer that embeds images under autocast."""

    width: int
    wide: int
    """Of its feed-forward layers."""
    layers: int
    tokens: int

    @property
    def weights(self) -> int:
        """Their number."""
        return self.layers * self.width * (4 * self.width + 2 * self.wide)

    @property
    def image(self) -> int:
        """Bytes for one."""
        return self.tokens * (4 * 4 * self.width + 2 * 2 * self.wide)


def together(schedule: ScaleSchedule) -> int:
    """The most images that codes are fitted to, or that are decoded, together."""
    return max(1, min(256, 2**20 // (schedule.width * schedule.height)))


def weights(config: TokenizerConfig) -> int:
    """The number of a tokenizer's weights."""
    return sum(_weights(config).values())


def encoding(config: TokenizerConfig, schedule: ScaleSchedule, images: int) -> float:
    """A tokenizer in fp32 while it encodes so many images at once; half of that in bf16."""
    return 4 * weights(config) + images * _encoding(config, schedule)


def decoding(config: TokenizerConfig, schedule: ScaleSchedule, images: int) -> float:
    """The same while it decodes them."""
    return 4 * weights(config) + images * _without_gradients(_decoder(config, schedule.lengths[-1], 4))


def semantic_training(config: TokenizerConfig, side: int, pairs: int) -> float:
    """The activations of both towers of a semantic encoder that trains on a GPU."""
    layer = _layer(config.vision_width, config.vision_intermediate, (side // config.stride) ** 2 + CONTEXT, 2)
    return pairs * ((config.vision_layers + 1) * layer.kept + layer.work + 3 * 3 * 4 * side**2)


def _encoding(config: TokenizerConfig, schedule: ScaleSchedule) -> float:
    return _without_gradients(_encoder(config, schedule.lengths[-1], 4))


def _without_gradients(blocks: Iterable[_Block]) -> float:
    return max(2 * block.given + block.work for block in blocks)


def _encoder(config: TokenizerConfig, cells: int, size: int) -> Iterator[_Block]:
    widths = [config.encoder_channels * multiplier for multiplier in config.multipliers]
    places = cells * 4 ** (len(widths) - 1)
    for before, width in pairwise([config.encoder_channels, *widths]):
        yield from _level(before, width, config.encoder_blocks, places, places == cells, size)
        if places > cells:
            yield _Block(size * width * places, size * width * places, 3 * size * width * places)
            places //= 4
    yield from _level(widths[-1], widths[-1], 1, cells, True, size)
    yield from (_residual(widths[-1], widths[-1], cells, size), _leave(widths[-1], cells, size))


def _decoder(config: TokenizerConfig, cells: int, size: int) -> Iterator[_Block]:
    widths = [config.decoder_channels * multiplier for multiplier in reversed(config.multipliers)]
    places = cells
    yield from _level(widths[0], widths[0], 1, cells, True, size)
    yield _residual(widths[0], widths[0], cells, size)
    for number, (before, width) in enumerate(pairwise([widths[0], *widths]), 1):
        yield from _level(before, width, config.decoder_blocks + 1, places, number == 1, size)
        if number < len(widths):
            places *= 4
            yield _Block(size * width * places / 4, size * width * places, 4 * 4 * width * places)
    yield _leave(widths[-1], places, size)


def _level(before: int, width: int, blocks: int, places: int, attention: bool, size: int) -> Iterator[_Block]:
    for channels in [before] + [width] * (blocks - 1):
        yield _residual(channels, width, places, size)
        if attention:
            yield _Block(size * width * places, (4 + 6 * size) * width * places, 6 * size * width * places)


def _residual(before: int, width: int, places: int, size: int) -> _Block:
    """Each half keeps the inputs of its norm and of its activation in fp32, and that of its convolution."""
    kept = (8 + size) * (before + width) + _cast(size) * before * (before != width)
    return _Block(size * before * places, kept * places, 3.5 * 4 * max(before, width) * places)


def _leave(width: int, places: int, size: int) -> _Block:
    return _Block(size * width * places, (8 + size) * width * places, 2 * 4 * width * places)


def _layer(width: int, wide: int, tokens: int, size: int) -> _Block:
    """Of a vision transformer. Autocast copies the input of each of the three projections."""
    kept = 2 * 4 * width + (6 + _cast(size)) * size * width + 2 * size * wide
    return _Block(4 * width * tokens, kept * tokens, 2 * size * wide * tokens)


def _lpips(size: int) -> int:
    """Bytes per pixel. Poolings keep int64 indices; both images' features are compared in fp32."""
    kept = size * (_VGG_MAPS + _VGG_POOLED) + 8 * _VGG_POOLED + (8 + _cast(size)) * _VGG_COMPARED
    return kept + (12 + _cast(size)) * _VGG_COMPARED


def _cast(size: int) -> int:
    """Bytes of a number in the copies that only autocast makes."""
    return size if size < 4 else 0


@cache
def _weights(config: TokenizerConfig) -> dict[str, int]:
    with unallocated():
        return {name: _count(part) for name, part in ImageTokenizer(config).named_children()}


@cache
def _judge_weights() -> int:
    with unallocated():
        return _count(PatchDiscriminator())


def _count(module: nn.Module) -> int:
    return sum(weight.numel() for weight in module.parameters())
