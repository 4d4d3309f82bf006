"""Measure the activation memory of each network by running its real modules on the meta device.

A measurement takes a fraction of a second, and is cached. To need few of them, the transformer is measured
with two layers and extrapolated. The tokenizer is measured at one image size, since its activations are
proportional to the number of pixels.

Shapes: B images, H W pixels, C or F features and h w cells of their codes, L channels and y x cells of their
latents, N tokens of an image, T positions, E hidden width.
"""

from __future__ import annotations

import warnings
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from itertools import pairwise
from typing import Literal

import torch
from torch import Tensor, nn

from nextscale.jobs.tokenize.diffusion.settings import UPSCALE, StageName
from nextscale.model.diffusion.settings import BackboneSettings
from nextscale.model.memory import count_memory
from nextscale.model.meta_init import init_on_meta
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.gradient_checkpointing import checkpoint_blocks
from nextscale.model.tokenizer.losses import DiscriminatorLoss, PatchDiscriminator, semantic_loss
from nextscale.model.tokenizer.vision import build_vision_tower
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.replay import Workspace
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.session import Session
from nextscale.model.transformer.generation.steps import ScalePlan
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.attention import dot_product_attention
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention
from nextscale.model.transformer.sequence.layout import TextPart, pack

PROMPT_TOKENS = 256
"""The assumed length of the text prompt for a generated image, in tokens."""

_DOCUMENT_POSITIONS = 2048
"""The assumed length of a pack's documents, which determines the size of `BucketedAttention`'s masks."""
_SCORING_COPIES = 8
"""The number of fp32 copies of a batch's logits that GRPO's loss holds at most, if it is not compiled."""
_IMAGES, _CELLS = 8, 64
"""The number of images, and of grid cells per side, in the batch on which a tokenizer is measured.

The batch is large enough that memory which does not grow with it is negligible.
"""


@dataclass(frozen=True)
class Learner:
    """A transformer's configuration, together with the choice of which weights are trained."""

    config: TransformerConfig
    frozen: bool = False
    """Whether the language model's weights are frozen."""
    images_learn: bool = True
    """Whether the weights added for images are trained, even if the language model is frozen."""
    rank: int = 0
    """The rank of the LoRA or of GRPO's adapter, or 0 if there is none."""
    targets: tuple[str, ...] = ("attention", "feed_forward")
    embeddings_learn: bool = True
    """Whether the text embeddings are trained with the language model. A few marker rows are not counted."""

    def build(self, layers: int, dtype: torch.dtype = torch.bfloat16) -> NextScaleTransformer:
        """Build the transformer on the meta device with `layers` layers, and mark its trainable weights."""
        with init_on_meta():
            model = NextScaleTransformer(replace(self.config, layers=layers))
        model.to(dtype).requires_grad_(not self.frozen)
        model.model.embed_tokens.requires_grad_(self.embeddings_learn and not self.frozen)
        for weight in model.new_parameters().values():
            weight.requires_grad_(self.images_learn or not self.frozen)
        if self.rank:
            model.add_lora(self.rank, self.rank, self.targets, seed=0)
        return model


@cache
def transformer_step(
    learner: Learner,
    positions: int,
    checkpointing: bool,
    dtype: torch.dtype,
    compiled: bool,
    scored: int = 0,
    autocast: bool = False,
    bucketed: bool = False,
) -> int:
    """Return the peak activation bytes of the transformer's forward and backward pass on one pack.

    If `scored` is not 0, GRPO's loss is measured instead, which keeps the logits of that many positions.
    `dtype` is that of the weights. With `autocast`, the result includes the bf16 copies of the weights.
    With `bucketed`, attention is `BucketedAttention`, as on GPUs before Ampere.
    """
    model, config = learner.build(2, dtype), learner.config
    model.model.set_checkpointing(checkpointing)
    batch = pack([[TextPart([0] * (positions - 1))]], config, positions).to("meta")
    spans = tuple(pairwise([*range(0, positions - 1, _DOCUMENT_POSITIONS), positions - 1]))
    attend = BucketedAttention(replace(batch, spans=spans)) if bucketed else _attend
    model.model.register_forward_pre_hook(lambda _, inputs: (*inputs[:2], attend, *inputs[3:]))
    # Meta tensors have no autocast, so hooks cast the output of the norms as the norms do on a GPU.
    for module in model.modules():
        if autocast and isinstance(module, nn.RMSNorm):
            module.register_forward_hook(lambda _module, _inputs, result: result.bfloat16())
    with count_memory(model, autocast=autocast, compiled=compiled) as memory:
        before: list[int] = []
        if bucketed:  # The first call builds the masks, which must not count as memory of every layer.
            attend(
                0,
                *torch.empty(3, positions, 1, 8, dtype=torch.bfloat16 if autocast else dtype, device="meta"),
            )
        for layer in model.model.layers:
            layer.register_forward_pre_hook(lambda *_: before.append(memory.now))
        loss = model.hidden(batch).sum() if scored else model(batch).loss_sum
        torch.empty(_SCORING_COPIES, scored, config.codebook_size, device="meta")
        # This is the memory that the first layer keeps, summed over all passes.
        kept = sum(before[1::2]) - sum(before[::2])
        torch.autograd.backward(loss)
    return memory.peak + (config.layers - 2) * kept


def _attend(_layer: int, *heads: Tensor) -> Tensor:
    """Compute attention over the whole pack in one call, without a mask of all pairs.

    This stands in for FlexAttention, which has the same memory use but needs a GPU.
    """
    queries, keys, values = (one[None] for one in heads)
    return dot_product_attention(queries, keys, values, None)[0]


@cache
def generation_bytes(
    config: TransformerConfig, schedule: ScaleSchedule, rows: int, dtype: torch.dtype = torch.bfloat16
) -> int:
    """Return the peak bytes of generating an image: the KV cache and the sampling of the finest scale.

    `rows` is the batch size, which classifier-free guidance doubles.
    """
    model = Learner(config).build(1, dtype)
    model.config = config  # The KV cache is sized for all layers.
    with count_memory(model) as memory, torch.no_grad():
        capacity, scales = PROMPT_TOKENS + schedule.tokens + 1, len(schedule.grids)
        plan = ScalePlan(schedule, scales, None, (1.0,), 1.0, SamplingOptions(), False, capacity)
        codes_BN = torch.empty(rows, schedule.starts[-1], dtype=torch.int64, device="meta")
        uniforms_BL = torch.zeros(rows, schedule.lengths[-1])
        Session(model, Workspace(), rows, capacity).sample_scale(
            plan, range(rows), codes_BN, [], uniforms_BL, None, None
        )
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
    """Return the peak activation bytes per pixel of the image tokenizer's forward and backward pass.

    The teacher and the codebook search are left out, because they keep little memory.
    """
    with init_on_meta():
        tokenizer, judge = ImageTokenizer(config), PatchDiscriminator().requires_grad_(False)
    distances = [nn.MSELoss(), *([lpips()] if perceptual else [])]
    if checkpointing:
        checkpoint_blocks(tokenizer)
    schedule = square([1, _CELLS], config.stride)
    with count_memory(tokenizer, judge, *distances, autocast=autocast) as memory:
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
    """Return the peak activation bytes per pixel of the discriminator's own loss and its backward pass."""
    with init_on_meta():
        loss = DiscriminatorLoss(PatchDiscriminator())
    images_BCHW = _images(square([1, _CELLS], 16))
    with count_memory(loss, autocast=autocast) as memory:
        memory.add([images_BCHW])
        torch.autograd.backward(loss(images_BCHW, images_BCHW))
    return memory.peak / images_BCHW[:, 0].numel()


@cache
def lpips() -> nn.Module:
    """Return the LPIPS perceptual loss network on the meta device."""
    from torchvision.models import vgg16  # These modules take seconds to import.

    from nextscale.jobs.tokenize.tokenizer.perceptual import Lpips

    # torch warns that the state dict is not loaded into meta tensors.
    with init_on_meta(), warnings.catch_warnings(action="ignore"):
        return Lpips(vgg16().state_dict()).to("meta")


def tokenizer_inference_bytes(
    task: Literal["encode", "decode"], config: TokenizerConfig, schedule: ScaleSchedule, images: int
) -> float:
    """Return the peak bytes, including weights, for an fp32 tokenizer to encode or decode a batch of images.

    `images` is the batch size. In bf16, the tokenizer needs half of the result.
    """
    return 4 * weights(config) + images * schedule.width * schedule.height * _inference_bytes_per_pixel(
        task, config
    )


@cache
def _inference_bytes_per_pixel(task: str, config: TokenizerConfig) -> float:
    tokenizer, schedule = outline(config), square([1, _CELLS], config.stride)
    with count_memory(tokenizer) as memory, torch.no_grad():
        if task == "encode":
            tokenizer.features(_images(schedule))
        else:
            codes_BChw = torch.empty(_IMAGES, config.codebook_width, _CELLS, _CELLS, device="meta")
            tokenizer.reconstruct(codes_BChw, schedule)
    return memory.peak / (_IMAGES * schedule.width * schedule.height)


@cache
def outline(config: TokenizerConfig) -> ImageTokenizer:
    """Return an image tokenizer on the meta device. It is cached, so callers must not modify it."""
    with init_on_meta():
        return ImageTokenizer(config)


@cache
def weights(config: TokenizerConfig) -> int:
    """Return the parameter count of an image tokenizer with this configuration."""
    return count_parameters(outline(config))


def count_parameters(network: nn.Module | None) -> int:
    """Return a network's parameter count, or 0 for None."""
    return sum(weight.numel() for weight in network.parameters()) if network else 0


@cache
def embedding(width: int, wide: int, layers: int, tokens: int, autocast: bool = True) -> tuple[int, float]:
    """Return a vision transformer's weight bytes in fp32, and its activation bytes per image.

    `wide` is the feed-forward width, and `tokens` is the number of tokens per image.
    """
    config = TokenizerConfig(vision_width=width, vision_intermediate=wide, vision_heads=1, vision_layers=2)
    with init_on_meta():
        tower = build_vision_tower(config)
    whole = count_parameters(tower) + (layers - 2) * count_parameters(tower.core.encoder.layers[0])
    with count_memory(tower, autocast=autocast) as memory, torch.no_grad():
        tower(_images(square([1, _CELLS], config.stride)))
    return 4 * whole, memory.peak * tokens / (_IMAGES * _CELLS**2)


@cache
def training(build: Callable[[], tuple[nn.Module, Callable[[], Tensor]]], autocast: bool = True) -> int:
    """Return the peak activation bytes of one training step of the network from `build`."""
    with torch.device("meta"):
        network, forward = build()
    with count_memory(network, autocast=autocast) as memory:
        torch.autograd.backward(forward())
    return memory.peak


@dataclass(frozen=True)
class DiffusionMemory:
    """The GPU memory that the diffusion decoder needs, in bytes."""

    weights: int
    learning: int
    """The bytes of the trainable weights."""
    image: int
    """The peak activation bytes for one image."""


@cache
def diffusion_step(
    backbone: BackboneSettings,
    tokenizer: TokenizerConfig,
    schedule: ScaleSchedule,
    stage: StageName,
    learns: bool = False,
    checkpointing: bool = False,
    dtype: torch.dtype = torch.bfloat16,
) -> DiffusionMemory:
    """Measure the diffusion decoder's memory in one training step, or one sampling step if not `learns`.

    `dtype` is the dtype that the GPU computes in. For a pretrained backbone, only its configuration is read.
    """
    from nextscale.model.diffusion import decoder as diffusion  # This import needs an optional dependency.

    config = diffusion.DecoderConfig(tokenizer.code_features, tokenizer.stride, UPSCALE[stage])
    decoder = diffusion.outline(backbone, config, frozen=dtype).to("meta")
    if checkpointing:
        decoder.backbone.network.enable_gradient_checkpointing()
    size = config.upscale * schedule.height, config.upscale * schedule.width
    with count_memory(decoder) as encoding:
        latents_1Lyx = decoder.backbone.autoencoder.encode(torch.empty(1, 3, *size, device="meta"))
    with count_memory(decoder, autocast=dtype != torch.float32) as memory, torch.set_grad_enabled(learns):
        features_1Fhw = torch.empty(1, config.features, *schedule.grids[-1], device="meta")
        condition = decoder.condition(features_1Fhw, latents_1Lyx.shape[2:])
        text = decoder.backbone.read([""])
        output_1Lyx = decoder.backbone.predict(latents_1Lyx, latents_1Lyx.new_ones(1), condition, text)
        if learns:
            torch.autograd.backward(output_1Lyx.float().square().mean())
    whole = sum(weight.nbytes for weight in decoder.parameters())
    learning = sum(weight.nbytes for weight in decoder.learning().values())
    return DiffusionMemory(whole, learning, max(encoding.peak, memory.peak))


def _images(schedule: ScaleSchedule) -> Tensor:
    return torch.empty(_IMAGES, 3, schedule.height, schedule.width, device="meta")
