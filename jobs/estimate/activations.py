"""Bytes that passes through the networks take besides their weights, counted on the real modules.

A count takes a fraction of a second, and is cached. To need few of them, the transformer is counted with two
layers, and the tokenizer at one size: its activations are in proportion to the pixels.

Shapes: B images, H W pixels, C or F features and h w cells of their codes, L channels and y x cells of their
latents, N tokens of an image, T positions, E hidden width.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from typing import Literal

import torch
from torch import Tensor, nn

from nextscale.jobs.diffusion.settings import UPSCALE, BackboneSettings, StageName
from nextscale.model.memory import counting
from nextscale.model.meta_init import unallocated
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.gradient_checkpointing import checkpoint_blocks
from nextscale.model.tokenizer.losses import DiscriminatorLoss, PatchDiscriminator, semantic_loss
from nextscale.model.tokenizer.vision import build_vision_tower
from nextscale.model.transformer.attention import dot_product_attention
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.layout import TextPart, pack
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.session import Session

PROMPT_TOKENS = 256
"""Assumed for a text that an image is generated from."""

_SCORING_COPIES = 8
"""Of a batch's logits in fp32, from GRPO's loss to its gradient."""
_IMAGES, _CELLS = 8, 64
"""The batch that a tokenizer is counted on: so large that what does not grow with it is negligible."""


@dataclass(frozen=True)
class Learner:
    """A transformer, and which of its weights learn."""

    config: TransformerConfig
    frozen: bool = False
    """Whether the weights of the language model are."""
    images_learn: bool = True
    """Whether those added for images learn."""
    rank: int = 0
    """Of a LoRA, or of GRPO's adapter."""
    targets: tuple[str, ...] = ("attention", "feed_forward")

    def build(self, layers: int, dtype: torch.dtype = torch.bfloat16) -> NextScaleTransformer:
        """With so many layers, on the meta device."""
        with unallocated():
            model = NextScaleTransformer(replace(self.config, layers=layers))
        model.to(dtype).requires_grad_(not self.frozen)
        for weight in model.new_parameters().values():
            weight.requires_grad_(self.images_learn or not self.frozen)
        if self.rank:
            model.add_lora(self.rank, self.rank, self.targets, seed=0)
        return model


@cache
def transformer_step(
    learner: Learner, positions: int, checkpointing: bool, dtype: torch.dtype, compiled: bool, scored: int = 0
) -> int:
    """Of the loss of a pack and its gradient; or of GRPO's, which keeps the logits of `scored` positions."""
    model, config = learner.build(2, dtype), learner.config
    model.model.set_checkpointing(checkpointing)
    model.model.register_forward_pre_hook(lambda _, inputs: (*inputs[:2], _attend, *inputs[3:]))
    batch = pack([[TextPart([0] * (positions - 1))]], config, positions).to("meta")
    with counting(model, compiled=compiled) as memory:
        before: list[int] = []
        for layer in model.model.layers:
            layer.register_forward_pre_hook(lambda *_: before.append(memory.now))
        loss = model.hidden(batch).sum() if scored else model(batch).loss_sum
        torch.empty(_SCORING_COPIES, scored, config.codebook_size, device="meta")
        kept = sum(before[1::2]) - sum(before[::2])  # by the first layer, in all passes
        torch.autograd.backward(loss)
    return memory.peak + (config.layers - 2) * kept


def _attend(_layer: int, *heads: Tensor) -> Tensor:
    """Like FlexAttention, which needs a GPU: one kernel for the whole pack, without a mask of all pairs."""
    queries, keys, values = (one[None] for one in heads)
    return dot_product_attention(queries, keys, values, None)[0]


@cache
def generating(config: TransformerConfig, schedule: ScaleSchedule, rows: int) -> int:
    """In bf16: the cache, and the pass of the finest scale. Guidance doubles the `rows`."""
    model = Learner(config).build(1)
    model.config = config  # the cache has all layers
    with counting(model) as memory, torch.no_grad():
        session = Session(model, rows, PROMPT_TOKENS + schedule.tokens + 1)
        codes_BN = torch.empty(rows, schedule.tokens, dtype=torch.int64, device="meta")
        sum_BChw = torch.empty(rows, config.codebook_width, *schedule.grids[-1], device="meta")
        session.scale_states(range(rows), codes_BN, schedule, len(schedule.grids), sum_BChw)
    return memory.peak


@cache
def tokenizer_step(
    config: TokenizerConfig,
    decoder_alone: bool,
    perceptual: bool,
    judged: bool,
    checkpointing: bool,
    autocast: bool,
) -> float:
    """For each pixel, of the losses and their gradient. The teacher and the search for codes keep little."""
    with unallocated():
        tokenizer, judge = ImageTokenizer(config), PatchDiscriminator().requires_grad_(False)
    distances = [nn.MSELoss(), *([lpips()] if perceptual else [])]
    if checkpointing:
        checkpoint_blocks(tokenizer)
    schedule = square([1, _CELLS], config.stride)
    with counting(tokenizer, judge, *distances, autocast=autocast) as memory:
        images_BCHW, losses = _images(schedule), list[Tensor]()
        with torch.set_grad_enabled(not decoder_alone):
            codes_BChw = tokenizer.features(images_BCHW).float()
        if not decoder_alone and tokenizer.semantic_decoder:
            decoded = tokenizer.semantic_decoder(codes_BChw[:, : config.semantic_width])
            losses.append(semantic_loss(decoded, torch.empty_like(decoded)))
        made_BCHW = tokenizer.reconstruct(codes_BChw, schedule).float()
        losses += [distance(images_BCHW, made_BCHW).mean() for distance in distances]
        torch.autograd.backward([*losses, judge(made_BCHW).mean()] if judged else losses)
    return memory.peak / images_BCHW[:, 0].numel()


@cache
def discriminator_step(autocast: bool) -> float:
    """For each pixel, of the discriminator's own loss and its gradient."""
    with unallocated():
        loss = DiscriminatorLoss(PatchDiscriminator())
    images_BCHW = _images(square([1, _CELLS], 16))
    with counting(loss, autocast=autocast) as memory:
        memory.add([images_BCHW])
        torch.autograd.backward(loss(images_BCHW, images_BCHW))
    return memory.peak / images_BCHW[:, 0].numel()


@cache
def lpips() -> nn.Module:
    """The perceptual loss, on the meta device."""
    from torchvision.models import vgg16  # these take seconds to import

    from nextscale.jobs.tokenizer.perceptual import Lpips

    with unallocated(), warnings.catch_warnings(action="ignore"):  # that stored weights are not loaded
        return Lpips(vgg16().state_dict()).to("meta")


def coding(
    task: Literal["encode", "decode"], config: TokenizerConfig, schedule: ScaleSchedule, images: int
) -> float:
    """Of a tokenizer in fp32, with its weights, for so many images at once; half of that in bf16."""
    return 4 * weights(config) + images * schedule.width * schedule.height * _coding(task, config)


@cache
def _coding(task: str, config: TokenizerConfig) -> float:
    tokenizer, schedule = outline(config), square([1, _CELLS], config.stride)
    with counting(tokenizer) as memory, torch.no_grad():
        if task == "encode":
            tokenizer.features(_images(schedule))
        else:
            codes_BChw = torch.empty(_IMAGES, config.codebook_width, _CELLS, _CELLS, device="meta")
            tokenizer.reconstruct(codes_BChw, schedule)
    return memory.peak / (_IMAGES * schedule.width * schedule.height)


@cache
def outline(config: TokenizerConfig) -> ImageTokenizer:
    """A tokenizer on the meta device, not to be changed."""
    with unallocated():
        return ImageTokenizer(config)


@cache
def weights(config: TokenizerConfig) -> int:
    """The number of a tokenizer's weights."""
    return numbers(outline(config))


def numbers(network: nn.Module | None) -> int:
    """How many weights a network has."""
    return sum(weight.numel() for weight in network.parameters()) if network else 0


@cache
def embedding(width: int, wide: int, layers: int, tokens: int) -> tuple[int, float]:
    """Of a vision transformer under autocast: its weights in fp32, and the activations for one image."""
    config = TokenizerConfig(vision_width=width, vision_intermediate=wide, vision_heads=1, vision_layers=2)
    with unallocated():
        tower = build_vision_tower(config)
    whole = numbers(tower) + (layers - 2) * numbers(tower.core.encoder.layers[0])
    with counting(tower, autocast=True) as memory, torch.no_grad():
        tower(_images(square([1, _CELLS], config.stride)))
    return 4 * whole, memory.peak * tokens / (_IMAGES * _CELLS**2)


@cache
def training(build: Callable[[], tuple[nn.Module, Callable[[], Tensor]]]) -> int:
    """Of a step of any training that `networks` builds, under autocast."""
    with torch.device("meta"):
        network, forward = build()
    with counting(network, autocast=True) as memory:
        torch.autograd.backward(forward())
    return memory.peak


@dataclass(frozen=True)
class Denoising:
    """Bytes of the diffusion decoder on a GPU."""

    weights: int
    learning: int
    """Of those that change."""
    image: int
    """Of the activations for one."""


@cache
def diffusion_step(
    backbone: BackboneSettings,
    tokenizer: TokenizerConfig,
    schedule: ScaleSchedule,
    stage: StageName,
    learns: bool = False,
    checkpointing: bool = False,
) -> Denoising:
    """A step of training, or else of sampling. Of published backbones, only the configurations are read."""
    from nextscale.jobs.diffusion import decoder as diffusion  # needs an extra

    config = diffusion.DecoderConfig(tokenizer.code_features, tokenizer.stride, UPSCALE[stage])
    decoder = diffusion.outline(backbone, config, "cuda").to("meta")
    if checkpointing:
        decoder.backbone.network.enable_gradient_checkpointing()
    size = config.upscale * schedule.height, config.upscale * schedule.width
    with counting(decoder) as encoding:
        latents_1Lyx = decoder.backbone.autoencoder.encode(torch.empty(1, 3, *size, device="meta"))
    with counting(decoder, autocast=True) as memory, torch.set_grad_enabled(learns):
        features_1Fhw = torch.empty(1, config.features, *schedule.grids[-1], device="meta")
        condition = decoder.condition(features_1Fhw, latents_1Lyx.shape[2:])
        text = decoder.backbone.read([""])
        output_1Lyx = decoder.backbone.predict(latents_1Lyx, latents_1Lyx.new_ones(1), condition, text)
        if learns:
            torch.autograd.backward(output_1Lyx.float().square().mean())
    whole = sum(weight.nbytes for weight in decoder.parameters())
    learning = sum(weight.nbytes for weight in decoder.learning().values())
    return Denoising(whole, learning, max(encoding.peak, memory.peak))


def _images(schedule: ScaleSchedule) -> Tensor:
    return torch.empty(_IMAGES, 3, schedule.height, schedule.width, device="meta")
