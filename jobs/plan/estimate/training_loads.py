"""Estimate the memory of each training job, and list the settings that can reduce it."""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import product

import torch
from pydantic import BaseModel

from nextscale.jobs.common.models.resolve import find_export
from nextscale.jobs.common.training.optimizers.settings import OPTIMIZERS
from nextscale.jobs.common.training.precision import PADDED_TO
from nextscale.jobs.plan.estimate import activations
from nextscale.jobs.plan.estimate.activations import PROMPT_TOKENS, Learner, tokenizer_inference_bytes
from nextscale.jobs.plan.estimate.inference_loads import (
    choose_planned_batch,
    image_generation_bytes,
    max_decode_batch,
    rows_per_image,
)
from nextscale.jobs.plan.estimate.known_backbones import known_backbone
from nextscale.jobs.plan.estimate.loads import Changes, Load, Need, Setup, halves, largest_schedule
from nextscale.jobs.plan.estimate.networks import semantic_step
from nextscale.jobs.plan.estimate.reward_memory import estimate_reward_bytes
from nextscale.jobs.plan.estimate.training_memory import (
    TokenizerTraining,
    TransformerTraining,
    count_transformer_parameters,
)
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings, SceneEdits
from nextscale.jobs.tokenize.diffusion.settings import DiffusionSettings, DiffusionStage
from nextscale.jobs.tokenize.semantic.settings import SemanticEncoder, SemanticSettings
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerSettings, TokenizerShared
from nextscale.jobs.train.settings import Lora, Stage, TrainSettings
from nextscale.model.inference.device import tokenizer_dtype
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.attention import has_flex_attention


def training_loads(setup: Setup, settings: BaseModel) -> Iterator[Load]:
    """Yield the memory model of each kind of process in a training job, or nothing for any other job."""
    match settings:
        case TrainSettings():
            yield _stage_load(setup, settings)
        case ReinforceSettings():
            yield _reinforcement_load(setup, settings)
            yield from [_rollout_load(setup, settings)] if settings.reinforcement.rollout_actors else []
        case TokenizerSettings():
            yield _tokenizer_load(setup, settings)
        case SemanticSettings():
            yield _semantic_load(setup, settings)
        case DiffusionSettings():
            yield _diffusion_load(setup, settings)


def describe_learner(recipe: Recipe, config: TransformerConfig, name: str, stage: Stage) -> Learner:
    """Return the weights that the recipe's stage `name` trains if it has the settings `stage`."""
    start, lora = recipe.model.pretrained, stage.lora
    is_first = name == next(iter(recipe.stages)) and not stage.start_from
    knows_images = not is_first or bool(start and not known_backbone(start) and find_export(start))
    return Learner(
        config,
        frozen=stage.trainable != "all" or lora is not None,
        images_learn=stage.trainable != "all" or not knows_images,
        rank=lora.rank if lora else 0,
        targets=tuple((lora or Lora()).targets),
        embeddings_learn=stage.embedding_learning_rate != 0,
    )


def _stage_load(setup: Setup, settings: TrainSettings) -> Load:
    own = settings.stage

    def need(stage: Stage) -> Need:
        optimizer = OPTIMIZERS[stage.optimizer]
        workers = setup.workers(stage.min_workers or stage.workers)
        learner = describe_learner(setup.recipe, setup.transformer, settings.stage_name, stage)
        training = TransformerTraining(
            learner,
            positions=_pad_length(stage.packing.max_tokens),
            checkpointing=stage.gradient_checkpointing,
            zero_stage=stage.zero_stage if optimizer.max_zero_stage else None,
            offload=bool(stage.offload_optimizer) and optimizer.can_offload,
            optimizer=stage.optimizer,
            workers=workers,
            batches=math.ceil(stage.packs_per_step / workers),
            dtype=_choose_dtype(setup, stage.gpu_precision),
            bucketed=not has_flex_attention(setup.hardware.card.capability),
        )
        teacher = count_transformer_parameters(learner).whole * bool(settings.distillation)
        each, first = training.host  # The teacher is loaded in fp32, before any checkpoint is written.
        peak = training.peak + training.dtype.itemsize * teacher
        return setup.of_training(peak, workers, max(each, 4 * teacher), first)

    ways = [(1, False), (2, False), (1, True), (2, True), (3, False), (3, True)]
    ways = [way for way in ways if OPTIMIZERS[own.optimizer].accepts(way[0], offload=False)]
    defaults: list[Changes] = [{"zero_stage": zero, "gradient_checkpointing": on} for zero, on in ways]
    if own.offload_optimizer is None and OPTIMIZERS[own.optimizer].can_offload:
        defaults += [{**way, "offload_optimizer": True} for way in defaults]
    return Load(need, own, f"stages.{settings.stage_name}", "stage", defaults, _stage_remedies(setup, own))


def _stage_remedies(setup: Setup, stage: Stage) -> list[Changes]:
    optimizers: list[Changes] = [{}, {"optimizer": "adamw"}] if stage.optimizer != "adamw" else [{}]
    states: list[Changes] = [{}, {"offload_optimizer": True}, {"lora": stage.lora or Lora()}]
    batches: list[Changes] = [{}]
    most = min(max(setup.hardware.gpus, stage.workers), stage.packs_per_step)
    if most > (stage.min_workers or stage.workers):
        batches.append({"workers": most, "min_workers": most if stage.min_workers else None})
    shortest = 2 * largest_schedule(*(setup.recipe.levels[name] for name in stage.levels)).tokens
    batches += [{"packing.max_tokens": n} for n in halves(stage.packing.max_tokens)[1:] if n >= shortest]
    return [
        {**optimizer, **state, **batch}
        for state, optimizer, batch in product(states, optimizers, batches)
        if optimizer or OPTIMIZERS[stage.optimizer].accepts(stage.zero_stage, "offload_optimizer" in state)
    ]


def _reinforcement_load(setup: Setup, settings: ReinforceSettings) -> Load:
    schedule, own = largest_schedule(settings.level), settings.reinforcement
    context = PROMPT_TOKENS + schedule.tokens * isinstance(own.prompts, SceneEdits)
    workers, scored = setup.workers(own.workers), sum(schedule.lengths[: own.scales])
    dtype = _choose_dtype(setup, own.gpu_precision)
    size = dtype.itemsize
    rewards = 0 if own.rollout_actors else estimate_reward_bytes(setup.recipe, settings)

    def need(section: Reinforcement) -> Need:
        images = min(section.pictures_per_batch, section.pictures_per_prompt)
        rows = images * rows_per_image(section.sampling)
        rank = section.adapter_rank
        learner = Learner(setup.transformer, frozen=bool(rank), images_learn=False, rank=rank)
        training = TransformerTraining(
            learner,
            positions=_pad_length(rows * (context + scored)),
            checkpointing=section.gradient_checkpointing,
            workers=workers,
            batches=math.ceil(own.prompts_per_step / workers) * math.ceil(own.pictures_per_prompt / images),
            compiled=False,
            scored=images * scored,
            dtype=dtype,
            bucketed=not has_flex_attention(setup.hardware.card.capability),
        )
        weights, peak = (
            count_transformer_parameters(learner),
            training.peak + tokenizer_dtype(dtype).itemsize * activations.weights(setup.decoder),
        )
        if not section.rollout_actors:
            peak = max(
                peak,
                training.state + image_generation_bytes(setup, schedule, section.sampling, images, dtype),
            )
            peak += rewards
        reference = size * weights.whole * bool(section.kl_weight and not rank)
        each, first = training.host
        snapshots = size * weights.learning * (section.lag + 1) * bool(section.lag or section.rollout_actors)
        return setup.of_training(peak + reference, workers, each + snapshots, first)

    ways = product((False, True), halves(own.pictures_per_batch))
    defaults = [{"gradient_checkpointing": on, "pictures_per_batch": n} for on, n in ways]
    remedies = [{"adapter_rank": own.adapter_rank or 16}]
    return Load(need, own, "reinforcement", "reinforcement", defaults, remedies)


def _rollout_load(setup: Setup, settings: ReinforceSettings) -> Load:
    schedule, own = largest_schedule(settings.level), settings.reinforcement
    dtype = _choose_dtype(setup, own.gpu_precision)
    model = dtype.itemsize * count_transformer_parameters(Learner(setup.transformer)).whole
    most = math.ceil(own.prompts_per_step / own.rollout_actors) * own.pictures_per_prompt
    need = setup.of_batches(
        lambda images: model + image_generation_bytes(setup, schedule, own.sampling, images, dtype),
        min(most, choose_planned_batch(setup, schedule, own.sampling, model, dtype)),
        own.rollout_actors,
    )
    return Load(lambda _: need, role="rollouts")


def _tokenizer_load(setup: Setup, settings: TokenizerSettings) -> Load:
    name, own = settings.stage_name, settings.tokenizer
    config = setup.decoder if name == "decoder" else setup.encoder
    config = config.pixel_branch() if name == "pixel" else config
    steps = list(zip(map(largest_schedule, settings.levels), own.batch_sizes(settings.levels), strict=True))
    fitting_codes = max(
        tokenizer_inference_bytes("encode", config, one, max_decode_batch(one)) for one, _ in steps
    )

    def need(shared: TokenizerShared) -> Need:
        workers = setup.workers(shared.workers)
        training = TokenizerTraining(
            config,
            decoder_alone=name == "decoder",
            perceptual=bool(shared.losses.perceptual),
            judged=settings.stage.adversarial_start is not None,
            averaged=shared.ema is not None,
            checkpointing=bool(shared.gradient_checkpointing),
            workers=workers,
            autocast=setup.autocast,
        )
        peaks = [training.peak(one, max(1, n // workers), shared.at_once(n, workers)) for one, n in steps]
        # Each process builds the tokenizer and its teacher, and later holds its shard of a checkpoint.
        host = max(8 * activations.weights(config), training.state / workers)
        return setup.of_training(max(*peaks, training.state + fitting_codes), workers, host)

    sizes = [None, *halves(own.batch_size // setup.workers(own.workers))[1:]]
    defaults = [{"gradient_checkpointing": on, "micro_batch": n} for on, n in product((None, True), sizes)]
    # The discriminator runs on a worker's whole batch, which only more workers can make smaller.
    twice = 2 * own.workers
    can_double = twice <= setup.hardware.gpus and not any(images % twice for _, images in steps)
    return Load(need, own, "tokenizer", "tokenizer", defaults, [{"workers": twice}] * can_double)


def _semantic_load(setup: Setup, settings: SemanticSettings) -> Load:
    step = semantic_step(setup.recipe)
    assert step.build is not None
    pair = activations.training(step.build, setup.autocast) / setup.recipe.tokenizer.semantic.batch_size

    def need(own: SemanticEncoder) -> Need:
        peak = 16 * step.weights + own.batch_size * pair
        return setup.of_training(peak, 1, 12 * step.weights + 3 * own.pictures * own.side**2)

    # Every pair is a contrastive negative for all others, so the batch cannot be split into micro-batches.
    remedies = [{"batch_size": n} for n in halves(settings.semantic.batch_size)[1:-1]]
    return Load(need, settings.semantic, "tokenizer.semantic", remedies=remedies)


def _diffusion_load(setup: Setup, settings: DiffusionSettings) -> Load:
    name, schedule = settings.stage_name, largest_schedule(settings.level)
    workers = setup.workers(settings.stage.workers)
    share, dtype = max(1, settings.stage.batch_size // workers), setup.choose_dtype(allow_fp16=False)

    def need(stage: DiffusionStage) -> Need:
        step = activations.diffusion_step(
            settings.backbone, setup.encoder, schedule, name, True, stage.gradient_checkpointing, dtype
        )
        images = min(share, stage.pictures_at_once or share)
        encoding = tokenizer_inference_bytes("encode", setup.encoder, schedule, images)
        learning = 4 * activations.weights(setup.encoder) + images * step.image
        peak = step.weights + 3 * step.learning + max(encoding, learning)
        return setup.of_training(peak, workers, max(step.weights, 3 * step.learning / workers))

    ways = product((False, True), [None, *halves(share)[1:]])
    defaults = [{"gradient_checkpointing": on, "pictures_at_once": n} for on, n in ways]
    return Load(need, settings.stage, f"diffusion.{name}", "stage", defaults)


def _choose_dtype(setup: Setup, gpu_precision: str) -> torch.dtype:
    return torch.float32 if gpu_precision == "fp32" else setup.dtype


def _pad_length(positions: int) -> int:
    return -(-positions // PADDED_TO) * PADDED_TO
