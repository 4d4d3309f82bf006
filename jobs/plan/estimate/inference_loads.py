"""Estimate the memory of inference jobs: token extraction, embedding, generation and reconstruction."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import partial

import torch
from pydantic import BaseModel

from nextscale.infra.config.inference import Inference
from nextscale.jobs.benchmarks.settings import DrawSettings, LmmsEval
from nextscale.jobs.benchmarks.suite import load_suite
from nextscale.jobs.common.models.load import preset_config
from nextscale.jobs.curate.pictures.settings import EmbedSettings
from nextscale.jobs.curate.t2i.settings import TopicSettings
from nextscale.jobs.evaluate.families.settings import FamilyEvaluationSettings
from nextscale.jobs.evaluate.overview.settings import OverviewSettings
from nextscale.jobs.evaluate.settings import EvaluateSettings, InContextSettings, MetricsSettings
from nextscale.jobs.evaluate.tasks.settings import SOLVED_AT_ONCE, TaskEvaluationSettings
from nextscale.jobs.generate.replay.settings import TEXTS_PER_UNIT, ReplaySettings, ReplayTextSettings
from nextscale.jobs.plan.estimate import activations
from nextscale.jobs.plan.estimate.activations import Learner, tokenizer_inference_bytes
from nextscale.jobs.plan.estimate.loads import CUDA_GIB, Load, Need, Setup, largest_schedule
from nextscale.jobs.plan.estimate.reward_memory import estimate_reward_bytes
from nextscale.jobs.plan.estimate.training_memory import count_transformer_parameters
from nextscale.jobs.reinforce.settings import COMPARED_AT_ONCE, CompareSettings
from nextscale.jobs.tokenize.diffusion.settings import DiffusionEvaluationSettings
from nextscale.jobs.tokenize.extract.codes import batch_size
from nextscale.jobs.tokenize.extract.settings import Tokens, TokensSettings
from nextscale.jobs.tokenize.extract.views import canvas
from nextscale.jobs.tokenize.tokenizer.settings import CodebookSettings, TokenizerEvaluationSettings
from nextscale.model.devices import PIXELS_AT_ONCE
from nextscale.model.diffusion.settings import Refinement
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.inference.batch_size import MAX_IMAGES, choose_gpu_batch
from nextscale.model.inference.device import tokenizer_dtype
from nextscale.model.inference.settings import Sampling
from nextscale.model.levels import Level
from nextscale.model.memory import GIB
from nextscale.model.scales import ScaleSchedule

_SO400M, _VIT_L = (1152, 4304, 27, 729), (1024, 4096, 24, 257)
"""The (width, feed-forward width, layers, tokens) of two vision towers.

SO400M is the default for open_clip, and is assumed for any encoder of unknown size. ViT-L is the tower behind
LAION's aesthetic score.
"""
_EMBEDDED_AT_ONCE = 64
_MEASURED_IMAGES, _MEASURED_TOKENS, _REPLAYED_TOKENS = 16, 2**14, 2**13
"""The batch size limits that memory estimates assume for image generation.

In order: the images and the tokens per batch of the job `metrics`, and the tokens per batch of `replay`.
"""
_JUDGES_BYTES = 2 * GIB
"""The assumed GPU memory of the default scoring models of `metrics`, and of a judge of unknown size."""


def inference_loads(setup: Setup, key: str, settings: BaseModel) -> Iterator[Load]:
    """Yield the memory model of an asset's inference job, or nothing if its networks are unknown.

    The networks that a plug-in loads are unknown, for example.
    """
    recipe = setup.recipe
    match settings:
        case TokensSettings():
            yield _extraction(setup)
        case EmbedSettings() | TopicSettings():
            yield _embedding(setup, settings)
        case EvaluateSettings() | OverviewSettings() | TaskEvaluationSettings():
            yield _generation_without_judges(setup, settings)
        case MetricsSettings() | FamilyEvaluationSettings() | CompareSettings():
            yield _generation_with_judges(setup, settings)
        case InContextSettings():
            assert recipe.curation.edit is not None
            assert recipe.curation.edit.in_context is not None
            # This is an upper bound: each input image is taken to use as much KV cache as a generated one.
            read = 2 * recipe.curation.edit.in_context.examples + 1
            rows = read * rows_per_image(settings.sampling)
            schedule = largest_schedule(settings.level)
            cache = activations.generation_bytes(setup.transformer, schedule, rows, setup.generation_dtype)
            yield _generation(setup, settings.level, 1, settings.sampling, None, more=cache)
        case DrawSettings():
            benchmark = recipe.benchmarks[key.rpartition("/")[2]]
            assert not isinstance(benchmark, LmmsEval)
            images = settings.samples or load_suite(benchmark.kind).samples
            yield _generation(setup, settings.level, images, settings.sampling, settings.refinement, None)
        case ReplaySettings() | ReplayTextSettings():
            yield _replay(setup, settings)
        case TokenizerEvaluationSettings():
            yield _reconstruction(setup, largest_schedule(*settings.levels.values()), None)
        case DiffusionEvaluationSettings() | CodebookSettings():
            yield _reconstruction(
                setup, largest_schedule(settings.level), getattr(settings, "refinement", None)
            )


def image_generation_bytes(
    setup: Setup, schedule: ScaleSchedule, sampling: Sampling, images: int, dtype: torch.dtype | None = None
) -> float:
    """Return the peak bytes of generating a batch of images, without the transformer's weights.

    Images are decoded after the KV cache is freed, so the larger of the two phases counts. `dtype` is the
    transformer's, and by default that of evaluations.
    """
    dtype = dtype or setup.generation_dtype
    rows, size = images * rows_per_image(sampling), tokenizer_dtype(dtype).itemsize
    codes = activations.generation_bytes(setup.transformer, schedule, rows, dtype)
    at_once = min(images, max_decode_batch(schedule))
    decoded_in_fp32 = tokenizer_inference_bytes("decode", setup.decoder, schedule, at_once)
    return max(codes + size * activations.weights(setup.decoder), decoded_in_fp32 * size / 4)


def choose_planned_batch(
    setup: Setup, schedule: ScaleSchedule, sampling: Sampling, held: float, dtype: torch.dtype
) -> int:
    """Return the number of images that a GPU generates at once, if other tensors take `held` bytes of it."""
    free = (setup.hardware.card.gib - CUDA_GIB) * GIB - held
    return choose_gpu_batch(free, setup.transformer, dtype, schedule, rows_per_image(sampling))


def max_decode_batch(schedule: ScaleSchedule) -> int:
    """Return the maximum batch size for decoding images of this size, or encoding them to fit a codebook."""
    return max(1, min(256, PIXELS_AT_ONCE // (schedule.width * schedule.height)))


def rows_per_image(sampling: Sampling) -> int:
    """Return the number of batch rows per generated image: one, plus one for each kind of guidance in use."""
    is_guided = {sampling.guidance, sampling.final_guidance} - {None} != {1}
    is_guided |= sampling.edit_guidance not in (None, 1)
    return 1 + is_guided + (sampling.image_guidance is not None)


def _generation_without_judges(
    setup: Setup, settings: EvaluateSettings | OverviewSettings | TaskEvaluationSettings
) -> Load:
    if isinstance(settings, EvaluateSettings):
        own = settings.evaluation
        return _generation(
            setup, settings.level, own.samples_per_prompt, own.sampling, settings.refinement, most=MAX_IMAGES
        )
    images = 1 if isinstance(settings, OverviewSettings) else SOLVED_AT_ONCE
    return _generation(setup, settings.level, images, settings.sampling, None)


def _generation_with_judges(
    setup: Setup, settings: MetricsSettings | FamilyEvaluationSettings | CompareSettings
) -> Load:
    judges: float = _JUDGES_BYTES
    if isinstance(settings, CompareSettings):
        level, images = settings.training.level, min(COMPARED_AT_ONCE, settings.samples)
        judges = estimate_reward_bytes(setup.recipe, settings.training, unknown=_JUDGES_BYTES)
    else:
        level = settings.level
        images = min(_MEASURED_IMAGES, _MEASURED_TOKENS // largest_schedule(level).tokens)
    refinement = getattr(settings, "refinement", None)
    most = settings.samples if isinstance(settings, CompareSettings) else MAX_IMAGES
    return _generation(setup, level, images, settings.sampling, refinement, more=judges, most=most)


def _generation(
    setup: Setup,
    level: Level,
    images: int,
    sampling: Sampling,
    refinement: Refinement | None,
    workers: int | None = 1,
    more: float = 0,
    most: int | None = None,
) -> Load:
    """Return the memory model of generating `images` at once, with `more` bytes for other networks.

    With `most`, the job fills the GPU's memory with up to that many images, unless it has a `refinement`.
    """
    schedule = largest_schedule(level)
    held = (
        setup.generation_dtype.itemsize * count_transformer_parameters(Learner(setup.transformer)).whole
        + _diffusion_bytes(setup, refinement, schedule)
        + more
    )
    if most and not refinement:
        images = min(most, choose_planned_batch(setup, schedule, sampling, held, setup.generation_dtype))
    need = setup.of_batches(
        lambda n: held + image_generation_bytes(setup, schedule, sampling, n), images, workers
    )
    return Load(lambda _: need)


def _replay(setup: Setup, settings: ReplaySettings | ReplayTextSettings) -> Load:
    if isinstance(settings, ReplayTextSettings):
        return _text_generation(setup, settings.tokens)
    recipe = setup.recipe
    level = recipe.levels[next(iter(recipe.stages.values())).level]
    images = _REPLAYED_TOKENS // largest_schedule(level).tokens
    return _generation(setup, level, images, recipe.evaluation.sampling, None, None)


def _text_generation(setup: Setup, tokens: int) -> Load:
    """Return the memory model of writing texts of `tokens` tokens: weights, KV cache and logits."""
    config, size = setup.transformer, setup.generation_dtype.itemsize
    held = size * count_transformer_parameters(Learner(config)).whole
    cache = 2 * config.layers * config.kv_heads * config.head_width * (activations.PROMPT_TOKENS + tokens)
    # Sampling holds a few fp32 copies of the logits.
    per_text = size * cache + 16 * config.text_vocabulary
    need = setup.of_batches(lambda texts: held + texts * per_text, TEXTS_PER_UNIT, None)
    return Load(lambda _: need)


def _reconstruction(setup: Setup, schedule: ScaleSchedule, refinement: Refinement | None) -> Load:
    peak = max(
        tokenizer_inference_bytes("encode", setup.decoder, schedule, 1),
        tokenizer_inference_bytes("decode", setup.decoder, schedule, 1),
    )
    need = setup.of_batches(lambda _: peak + _diffusion_bytes(setup, refinement, schedule), 1)
    return Load(lambda _: need)


def _diffusion_bytes(setup: Setup, refinement: Refinement | None, schedule: ScaleSchedule) -> int:
    if refinement is None or setup.recipe.diffusion is None:
        return 0
    stage = list(setup.recipe.diffusion.stages)[-1]
    dtype = setup.choose_dtype(allow_fp16=False)
    step = activations.diffusion_step(refinement.backbone, setup.encoder, schedule, stage, dtype=dtype)
    return step.weights + step.image


def _extraction(setup: Setup) -> Load:
    recipe = setup.recipe
    schedules = [largest_schedule(recipe.levels[name]) for name in recipe.image_levels or recipe.levels]

    def at_level(tokens: Tokens, schedule: ScaleSchedule) -> Need:
        size = tokens.batch_size or batch_size("cuda")(schedule)
        return setup.of_batches(
            partial(tokenizer_inference_bytes, "encode", setup.encoder, canvas(schedule, tokens.views)),
            min(size, recipe.inference.batch_size or size),
            tokens.workers or recipe.inference.workers,
            tokens.gpus_per_worker,
        )

    def need(tokens: Tokens) -> Need:
        return max((at_level(tokens, schedule) for schedule in schedules), key=lambda one: one.gpu)

    return Load(need, recipe.tokens, "tokens", remedies=[{"gpus_per_worker": 1}])


def _embedding(setup: Setup, settings: EmbedSettings | TopicSettings) -> Load:
    towers = [_tower(setup, settings)]
    if isinstance(settings, EmbedSettings) and settings.embedding.aesthetic.kind == "laion":
        towers.append(_VIT_L)
    weights, image = zip(*(activations.embedding(*tower, setup.autocast) for tower in towers), strict=True)

    def peak(images: int) -> float:
        return float(sum(weights) + images * max(image))

    def need(own: Inference) -> Need:
        return setup.of_batches(peak, own.batch_size or _EMBEDDED_AT_ONCE, own.workers, own.gpus_per_worker)

    return Load(need, setup.recipe.inference, "inference", remedies=[{"gpus_per_worker": 1}])


def _tower(setup: Setup, settings: EmbedSettings | TopicSettings) -> tuple[int, int, int, int]:
    """Return the width, feed-forward width, layers and tokens of the ViT that embeds the images."""
    encoder = settings.embedding.encoder if settings.embedding else None
    name = encoder.model if encoder and encoder.kind != "semantic" else settings.pretrained
    if name is None:
        own = preset_config(setup.recipe.tokenizer.semantic_preset)
        return own.vision_width, own.vision_intermediate, own.vision_layers, own.vision_patches
    if encoder is None or encoder.kind != "open_clip":
        with suppress(ValueError):
            vision = read_encoder_config(name).vision
            width, tokens = vision.hidden_size, (getattr(vision, "image_size", 256) // vision.patch_size) ** 2
            wide = getattr(vision, "intermediate_size", 4 * width)
            return width, wide, vision.num_hidden_layers, tokens
    return _SO400M
