"""Estimate the FLOPs and CPU time of one pass through each of a recipe's networks.

FLOPs are counted without allocating any weights. CPU time is measured on this machine with random weights,
because small networks run far slower than their FLOPs suggest. The times are kept in the user's cache folder.

Shapes: B batch, C channels, H W pixels, T text positions or patches, E hidden width.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial
from typing import Literal

import torch
from torch import Tensor, nn
from torch.utils.flop_counter import FlopCounterMode

from nextscale import __version__
from nextscale.infra.files.caches import read_cached, write_cached
from nextscale.infra.hardware.machines import describe_hardware
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.models.load import preset_config
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.plan.estimate.activations import Learner, count_parameters
from nextscale.jobs.plan.estimate.training_memory import count_transformer_parameters
from nextscale.jobs.recipe import Recipe
from nextscale.model.diffusion.settings import BackboneSettings
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference.fp16_networks import is_safe_in_fp16
from nextscale.model.memory import KnownShapes
from nextscale.model.scales import ScaleSchedule
from nextscale.model.semantic import CONTEXT, embed_texts, new_semantic_encoder
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.losses import PatchDiscriminator
from nextscale.model.tokenizer.small_decoder_files import SmallDecoderFiles
from nextscale.model.tokenizer.vision import build_vision_tower
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.cost import document_flops
from nextscale.model.transformer.sequence.layout import Part, TextPart, pack

MOST_TIMED_FLOPS, MOST_TIMED_WEIGHTS = 3e11, 1e8
"""The largest FLOPs and parameter count at which a pass is timed by running it.

The time of a larger pass is computed from its FLOPs and the speed of a large matrix multiplication.
"""
TIMED_SECONDS = 0.3

_VGG_FLOPS_PER_PIXEL = 2 * 15.35e9 / 224**2

Build = Callable[[], tuple[nn.Module, Callable[[], Tensor]]]
"""A function that builds a network on torch's default device, and returns it with its forward function.

If the forward function's result requires a gradient, it is treated as a loss.
"""


@dataclass(frozen=True)
class Pass:
    """The cost of one pass through a network, including the backward pass if the network is being trained."""

    flops: float
    weights: int = 0
    build: Build | None = None
    untimed_flops: float = 0
    """The part of the pass's FLOPs that is not run when the pass is timed.

    Its time is calculated from a CPU core's matrix multiplication speed, and added to the measured time.
    """
    stored: int | None = None
    """The number of parameters that a training saves, or None if it saves all of them."""
    runner: Runner = ON_CPU
    """The runner that prepares a frozen network for timing."""
    copies: int = 1
    """The number of times that the built network occurs in the pass, if it is one of several equal layers."""
    allows_fp16: bool = False
    """Whether the network computes in fp16 on a GPU without bf16. Otherwise it computes in fp32 there."""
    in_bf16: bool = False
    """Whether `build` makes the network compute in bf16 on the CPU."""

    @cached_property
    def core_seconds(self) -> float:
        """The time that the pass takes on one CPU core of this machine, in seconds."""
        if (
            self.build is None
            or self.flops / self.copies > MOST_TIMED_FLOPS
            or self.weights > MOST_TIMED_WEIGHTS
        ):
            return self.flops / core_flops()
        work = self.build.__qualname__, self.flops, self.weights, self.copies, repr(self.runner), self.in_bf16
        seconds = _recall_seconds(work, partial(self._time_network, self.build))
        return self.copies * seconds + self.untimed_flops / core_flops()

    def _time_network(self, build: Build) -> float:
        network, forward = build()
        if isinstance(network, ImageTokenizer):
            self.runner.prepare_tokenizer(network)
        else:
            self.runner.prepare_network(network)
        optimizer = torch.optim.AdamW(network.parameters(), lr=0)

        def step() -> None:
            _run(forward)
            optimizer.step()
            optimizer.zero_grad()

        return _measure_seconds(step)


@cache
def core_flops() -> float:
    """Measure the FLOP/s of one CPU core in a large matrix multiplication."""
    matrix = torch.ones(1024, 1024)
    return 2 * 1024**3 / _recall_seconds("matmul", lambda: _measure_seconds(lambda: matrix @ matrix))


def transformer_step(
    config: TransformerConfig, document: Sequence[Part], copies: int, in_bf16: bool = False
) -> Pass:
    """Return the cost of training the transformer on one pack that holds `copies` copies of a document.

    The FLOPs come from the cost model that packing uses.
    """

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        model, batch = NextScaleTransformer(config), pack([document] * copies, config)
        return model, torch.autocast("cpu", torch.bfloat16, enabled=in_bf16)(lambda: model(batch).loss_sum)

    return Pass(
        3 * copies * document_flops(document, config),
        count_transformer_parameters(Learner(config)).whole,
        build,
        allows_fp16=True,
        in_bf16=in_bf16,
    )


def transformer_call(config: TransformerConfig) -> Pass:
    """Return the fixed cost of one forward call of the transformer, as that of a call on two text tokens."""
    document = [TextPart([0, 0])]

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        model, batch = NextScaleTransformer(config).requires_grad_(False), pack([document], config)
        return model, lambda: model(batch).loss_sum

    weights = count_transformer_parameters(Learner(config)).whole
    return Pass(document_flops(document, config), weights, build, allows_fp16=True)


@cache
def tokenizer_pass(
    preset: str | TokenizerConfig,
    schedule: ScaleSchedule,
    task: Literal["encode", "decode", "pixel", "joint", "decoder"],
    pictures: int = 1,
    judged: bool = False,
    perceptual: bool = False,
    runner: Runner = ON_CPU,
) -> Pass:
    """Return the cost of the image tokenizer's encoding, decoding or training step on a batch of images.

    A training step includes the discriminator if `judged`, and LPIPS if `perceptual`. A preset's name is
    adapted to the task. A configuration describes a finished tokenizer, and is used unchanged.
    `runner` is for encoding and decoding.
    """
    config, other = preset, {}
    if isinstance(config, str):
        config = preset_config(config)
        other = {"pixel": config.pixel_branch(), "decoder": config.enhanced(), "decode": config.enhanced()}

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        tokenizer = ImageTokenizer(other.get(task, config)).requires_grad_(task in ("pixel", "joint"))
        tokenizer.pixel_decoder.requires_grad_(task != "decode")
        judge = PatchDiscriminator() if judged else None
        images_BCHW = torch.rand(pictures, 3, schedule.height, schedule.width)

        def forward() -> Tensor:
            if task == "decode":
                return tokenizer.reconstruct(
                    images_BCHW.new_ones(1, config.codebook_width, *schedule.grids[-1]), schedule
                )
            codes_BChw = tokenizer.features(images_BCHW)
            if not codes_BChw.is_meta:  # The codebook search needs real values, and has few FLOPs.
                codes_BChw = tokenizer.quantizer(codes_BChw, schedule.grids).features
            if task == "encode":
                return codes_BChw
            made_BCHW = tokenizer.reconstruct(codes_BChw, schedule)
            results = [made_BCHW, *(map(judge, (made_BCHW, made_BCHW, images_BCHW)) if judge else ())]
            if task == "joint" and tokenizer.semantic_decoder and tokenizer.semantic_encoder:
                results.append(tokenizer.semantic_decoder(codes_BChw[:, : config.semantic_width]))
                with torch.no_grad():  # This pass stands for the frozen teacher.
                    tokenizer.semantic_encoder(images_BCHW)
            return torch.stack([result.square().mean() for result in results]).sum()

        return tokenizer, forward

    # VGG-16 runs on the image and on its reconstruction, and backpropagates to the reconstruction.
    vgg_flops = perceptual * 3 * _VGG_FLOPS_PER_PIXEL * pictures * schedule.height * schedule.width
    allows_fp16 = task in ("encode", "decode") and is_safe_in_fp16(config.autoencoder)
    return replace(counted(build, vgg_flops), runner=runner, allows_fp16=allows_fp16)


def small_decoder_pass(files: SmallDecoderFiles, schedule: ScaleSchedule) -> Pass:
    """Return the cost of decoding one image with a small decoder."""

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        decoder = files.build().requires_grad_(False)
        latents_BChw = torch.rand(1, files.latent_channels, *schedule.grids[-1])
        return decoder, lambda: decoder(latents_BChw)

    return counted(build)


def encoder_pass(
    name: str, runner: Runner = ON_CPU, patches: int | None = None, side: int | None = None
) -> Pass | None:
    """Return the cost of embedding one image with a pretrained encoder, or None if it is unavailable.

    By default, the image has as many patches as at `side` pixels, or at the encoder's usual resolution.
    """
    try:
        encoder = read_encoder_config(name)
    except ValueError:
        return None
    vision = encoder.vision
    # DINOv2's configuration gives the size of its position table, but its input is 224 pixels per side.
    side = side or (224 if encoder.family == "dinov2" else getattr(vision, "image_size", 256))
    patches = patches or (side // vision.patch_size) ** 2
    return vision_transformer_pass(vision.hidden_size, vision.num_hidden_layers, patches, runner)


@cache
def vision_transformer_pass(width: int, layers: int, patches: int, runner: Runner = ON_CPU) -> Pass:
    """Return the cost of one image in a frozen vision transformer. Only one of its layers is timed."""

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        layer = nn.TransformerEncoderLayer(width, 1, 4 * width, 0.0, "gelu").requires_grad_(False)
        patches_TE = torch.rand(patches, width)
        return layer, runner.autocast()(lambda: layer(patches_TE))

    flops = layers * patches * (24 * width**2 + 4 * patches * width)
    return Pass(flops, build=build, runner=runner, copies=layers)


def semantic_step(recipe: Recipe) -> Pass:
    """Return the cost of one training step of the recipe's small semantic encoder."""
    tokenizer, settings = recipe.tokenizer, recipe.tokenizer.semantic
    return _semantic_step(
        tokenizer.semantic_preset, recipe.model.text_tokenizer, settings.batch_size, settings.side
    )


@cache
def _semantic_step(preset: str, text_tokenizer: str, batch_size: int, side: int) -> Pass:
    text = load_text(text_tokenizer)

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        config = preset_config(preset)
        encoder = new_semantic_encoder(config, text, 0)
        # This is the same tower without masks, which would need real values.
        encoder.vision_model = build_vision_tower(config)
        images_BCHW = torch.rand(batch_size, 3, side, side)
        ids_BT = torch.zeros(batch_size, CONTEXT, dtype=torch.int64)
        return encoder, lambda: encoder.vision_model(images_BCHW).sum() + embed_texts(encoder, ids_BT).sum()

    return counted(build)


@cache
def diffusion_pass(
    settings: BackboneSettings, schedule: ScaleSchedule, upscale: int, learnt: int = 0
) -> Pass:
    """Return the cost of one diffusion training step on `learnt` images, or of one sampling step if it is 0.

    Text encoders are not counted. For a pretrained backbone, only its configuration is read.
    """
    # This import needs an optional dependency.
    from nextscale.model.diffusion.backbones import CONDITION_WIDTH, build_backbone

    def build() -> tuple[nn.Module, Callable[[], Tensor]]:
        backbone, pictures = build_backbone(settings), max(1, learnt)
        if not learnt:
            backbone.requires_grad_(False)
        images_BCHW = torch.rand(pictures, 3, upscale * schedule.height, upscale * schedule.width)
        with torch.no_grad():
            latents, text = backbone.autoencoder.encode(images_BCHW), backbone.read([""] * pictures)
        condition, times_B = torch.rand(pictures, CONDITION_WIDTH, *latents.shape[2:]), torch.ones(pictures)

        def forward() -> Tensor:
            noisy = backbone.autoencoder.encode(images_BCHW) if learnt else latents
            return backbone.predict(noisy, times_B, condition, text).square().mean()

        return backbone, forward

    with torch.device("meta"):
        learning = sum(
            weight.numel() for weight in build_backbone(settings).parameters() if weight.requires_grad
        )
    return replace(counted(build), stored=learning)


def counted(build: Build, untimed_flops: float = 0) -> Pass:
    """Build a network on the meta device, and return a `Pass` with the FLOPs that torch counts for it."""
    with torch.device("meta"):
        network, forward = build()
    with KnownShapes(), FlopCounterMode(display=False) as counter:
        _run(forward)
    return Pass(counter.get_total_flops() + untimed_flops, count_parameters(network), build, untimed_flops)


def _run(forward: Callable[[], Tensor]) -> None:
    result = forward()
    if result.requires_grad:
        torch.autograd.backward(result)


def _recall_seconds(work: object, measure: Callable[[], float]) -> float:
    """Return the time of some work, which is measured once for each machine and version of the software."""
    machine = describe_hardware(), torch.backends.cpu.get_cpu_capability(), torch.__version__, __version__
    name = f"timings/{digest([machine, work])}"
    with suppress(ValueError):  # The file is missing or damaged.
        return float(read_cached(name) or "")
    write_cached(name, repr(seconds := measure()))
    return seconds


def _measure_seconds(call: Callable[[], object]) -> float:
    """Return the mean CPU time of a call on one thread, in seconds, after a warm-up.

    Time spent waiting for a busy core is not counted.
    """
    with computing_on(1):
        call()
        start, calls = time.thread_time(), 0
        while (spent := time.thread_time() - start) < TIMED_SECONDS or not calls:
            call()
            calls += 1
    return spent / calls
