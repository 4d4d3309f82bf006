"""Build and initialise the tokenizer and its losses for each of its three training stages (paper 3.1)."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from itertools import chain

import torch
from torch import Tensor, nn

from nextscale.infra.errors import UserError
from nextscale.jobs.common.encoders.encoder_kind import FIX, SEMANTIC_SETTING
from nextscale.jobs.common.models.load import load_tokenizer, published_folder
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerSettings
from nextscale.jobs.tokenize.tokenizer.sizes import sized_preset
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.exports.errors import blame_setting
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.codebook import initialize_codebook
from nextscale.model.tokenizer.dictionary import fit_dictionary
from nextscale.model.tokenizer.losses import _MIN_SIDE, LossWeights, Perceptual, TokenizerLoss
from nextscale.model.tokenizer.teacher_size import adapt_to_encoder
from nextscale.model.tokenizer.vision import VisionTower, frozen_teacher, load_vision_tower
from nextscale.model.tokenizer.warm_start import enhanced_tokenizer, start_joint, take_pixel_branch


def configure(settings: TokenizerSettings, seed: int) -> TokenizerConfig:
    """Return the seeded tokenizer configuration for a training stage, after checking it against the levels.

    The `pixel` stage has no semantic branch. With a published semantic encoder, the semantic branch has that
    encoder's type and sizes.

    Raises:
        UserError: the preset is unknown, a level does not suit the stride or the discriminator, or the
            semantic encoder is unusable.
    """
    tokenizer = settings.tokenizer
    config = sized_preset(tokenizer)
    for name, level in zip(tokenizer.levels, settings.levels, strict=True):
        if config.stride != level.cell:
            raise UserError(
                f"tokenizer {tokenizer.preset!r} has a stride of {config.stride} pixels, "
                f"but level {name!r} has cells of {level.cell}",
                "recipe",
                f"Set the level's cell to {config.stride}",
            )
        side = min(min(one.width, one.height) for one in level.schedules())
        if settings.stage.adversarial_start is not None and side < _MIN_SIDE:
            raise UserError(
                f"the discriminator needs {_MIN_SIDE} pixels a side, but level {name!r} has only {side}",
                f"tokenizer.{settings.stage_name}.adversarial_start",
                "Remove it, or use a larger level",
            )
    config = dataclasses.replace(config, seed=seed)
    if settings.pretrained:
        with blame_setting(SEMANTIC_SETTING, FIX), published_folder(settings.pretrained) as name:
            config = adapt_to_encoder(config, read_encoder_config(name))
    return config.pixel_branch() if settings.stage_name == "pixel" else config


def build(task: Task[TokenizerSettings], device: torch.device) -> TokenizerLoss:
    """Build a stage's tokenizer wrapped in its training losses, before any initialisation from images.

    Raises:
        UserError: the semantic encoder or the weights of the perceptual loss cannot be loaded.
    """
    settings = task.settings
    weights = LossWeights(**settings.tokenizer.losses.model_dump())
    perceptual: Perceptual | None = None
    if weights.perceptual:
        # The import takes seconds, so it happens only when needed.
        from nextscale.jobs.tokenize.tokenizer.perceptual import Lpips

        perceptual = Lpips.load(settings.tokenizer.vgg16).to(device)
    alone = settings.stage_name == "decoder"
    if alone:
        tokenizer = enhanced_tokenizer(load_tokenizer(task.inputs["tokenizer/joint"][0]))
    else:
        tokenizer = ImageTokenizer(configure(settings, task.seed))
    teacher = None
    if settings.stage_name == "joint" and tokenizer.semantic_encoder is not None:
        trained = task.inputs.get("tokenizer/semantic", [])
        name = settings.pretrained or next(iter(trained), None)
        teacher = load_semantics(tokenizer.semantic_encoder, name).to(device)
    return TokenizerLoss(tokenizer.to(device), weights, teacher, perceptual, decoder_alone=alone)


def start(
    task: Task[TokenizerSettings],
    tokenizer: ImageTokenizer,
    images_BCHW: Tensor,
    schedule: ScaleSchedule,
    generator: torch.Generator,
    all_images: Iterable[Tensor] = (),
) -> None:
    """Initialise a stage's tokenizer from `start_from`, or else its codebook from sample images.

    The result is identical in every process. The `joint` stage takes its pixel branch from the finished
    `pixel` stage. Only `codebook_fit: dictionary` reads the batches in `all_images`, in addition to
    `images_BCHW`.

    Raises:
        UserError: the tokenizer in `start_from` does not exist, or has a different preset.
    """
    stage, name = task.settings.stage_name, task.settings.stage.start_from
    if name:
        _load_initial_weights(tokenizer, name, "pixel_decoder." if stage == "decoder" else "")
    elif stage == "pixel" and task.settings.tokenizer.codebook_fit == "dictionary":
        fit_dictionary(tokenizer, chain([images_BCHW], all_images), generator)
    elif stage == "pixel":
        damped = task.settings.tokenizer.codebook_fit == "damped"
        initialize_codebook(tokenizer, images_BCHW, schedule, generator, damped)
    if stage == "joint":
        pixel = load_tokenizer(task.inputs["tokenizer/pixel"][0]).to(images_BCHW.device)
        if name:
            take_pixel_branch(tokenizer, pixel)
        else:
            start_joint(tokenizer, pixel, images_BCHW, schedule, generator)


def _load_initial_weights(tokenizer: ImageTokenizer, name: str, part: str) -> None:
    """Load the weights whose names start with `part` from the tokenizer called `name`.

    That tokenizer may have additional weights, such as a semantic branch.
    """
    found, own = load_tokenizer(name).state_dict(), tokenizer.state_dict()
    wanted = {key: value for key, value in own.items() if key.startswith(part)}
    different = [key for key, value in wanted.items() if key not in found or found[key].shape != value.shape]
    if different:
        what = f"{len(different)} of its weights do not fit the preset, such as {different[0]}"
        raise UserError(what, name, "Continue from a tokenizer of the recipe's preset")
    tokenizer.load_state_dict({**own, **{key: found[key] for key in wanted}})
    tokenizer.code_use.zero_()


def require_start(settings: TokenizerSettings, seed: int) -> None:
    """Check that the tokenizer in a stage's `start_from` can be loaded, before any worker is started.

    Raises:
        UserError: that tokenizer does not exist, or has a different preset.
    """
    if name := settings.stage.start_from:
        config = configure(settings, seed)
        alone = settings.stage_name == "decoder"
        tokenizer = ImageTokenizer(config.enhanced() if alone else config)
        _load_initial_weights(tokenizer, name, "pixel_decoder." if alone else "")


def load_semantics(encoder: VisionTower, name: str | None) -> nn.Module:
    """Load the weights called `name` into the semantic encoder, and return its frozen distillation teacher.

    If `name` is None, both keep random weights.

    Raises:
        UserError: the encoder cannot be loaded, or has different sizes.
    """
    with blame_setting(SEMANTIC_SETTING, FIX):
        if name is None:
            return frozen_teacher(encoder, None)
        with published_folder(name) as folder:
            load_vision_tower(encoder, folder)
            return frozen_teacher(encoder, folder)
