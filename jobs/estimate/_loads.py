"""The memory that each job takes on a GPU and its host, and the settings that change it."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from itertools import product
from typing import Any

from pydantic import BaseModel

from nextscale.jobs.benchmarks.settings import DrawSettings
from nextscale.jobs.diffusion.settings import (
    UPSCALE,
    BackboneSettings,
    DiffusionEvaluationSettings,
    DiffusionSettings,
    DiffusionStage,
    Refinement,
)
from nextscale.jobs.estimate import _tokenizer_memory as tokenizer
from nextscale.jobs.estimate import _transformer_memory as transformer
from nextscale.jobs.estimate._cards import Hardware
from nextscale.jobs.estimate._shapes import known_backbone, shapes_of, tokenizer_shapes
from nextscale.jobs.estimate.networks import semantic_step
from nextscale.jobs.evaluate.settings import EvaluateSettings, MetricsSettings, Sampling
from nextscale.jobs.extract.settings import Tokens, TokensSettings
from nextscale.jobs.models._own import own_folder
from nextscale.jobs.models.load import preset_config
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings, SceneEdits
from nextscale.jobs.semantic.settings import SemanticEncoder, SemanticSettings
from nextscale.jobs.tokenizer.settings import (
    Level,
    TokenizerEvaluationSettings,
    TokenizerSettings,
    TokenizerShared,
)
from nextscale.jobs.train.run import PADDED_TO
from nextscale.jobs.train.settings import Lora, Stage, TrainSettings
from nextscale.model._memory import GIB
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig

CUDA_GIB, NCCL_GIB, PROCESS_GIB = 0.75, 1.0, 3.0
"""Assumed: CUDA's context and libraries and NCCL's buffers on a GPU, and a process with torch on its host."""

_FITTED_PIXELS = 2**20
"""Of the images that a tokenizer's codes are fitted to at once."""
_EXTRACTED_TOKENS = 32_768
"""Of a batch, unless the recipe gives its size."""
_JUDGES_BYTES = 2 * GIB
"""Assumed for the default judges of `metrics`, with a batch."""

Changes = Mapping[str, Any]
"""Values by their dotted keys in a section of the recipe."""


@dataclass(frozen=True)
class Need:
    """GiB at the peak."""

    gpu: float
    host: float
    """Of all processes on a machine with GPUs."""


@dataclass(frozen=True)
class Load:
    """One kind of process of a job."""

    need: Callable[[Any], Need]
    """Of the section."""
    section: str
    """The part of the job's settings that matters."""
    where: str
    """Its key in the recipe."""
    defaults: Sequence[Changes] = ({},)
    """Ways to run that give the same result up to rounding, the fastest first."""
    remedies: Sequence[Changes] = ()
    """What the user can change besides, the mildest first."""
    role: str = ""
    """If the job has several kinds."""


class Loads:
    """The loads of a recipe's jobs on some hardware."""

    def __init__(self, recipe: Recipe, hardware: Hardware) -> None:
        self._recipe, self._hardware = recipe, hardware

    def of(self, settings: BaseModel) -> list[Load]:
        """Those of an asset's job; none if it is not known what it loads, as with plug-ins.

        Raises:
            UserError: the sizes of a model cannot be had; also from `Load.need`.
        """
        match settings:
            case TrainSettings():
                return [self._stage(settings)]
            case ReinforceSettings():
                return list(self._reinforcement(settings))
            case TokenizerSettings():
                return [self._tokenizer(settings)]
            case SemanticSettings():
                return [self._semantic(settings)]
            case DiffusionSettings():
                return [self._diffusion(settings)]
            case TokensSettings():
                return [self._extraction()]
            case EvaluateSettings() | MetricsSettings() | DrawSettings():
                return [self._generation(settings)]
            case TokenizerEvaluationSettings() | DiffusionEvaluationSettings():
                return [self._reconstruction(settings)]
        return []

    # Trainings ----------------------------------------------------------------------------------------

    def _stage(self, settings: TrainSettings) -> Load:
        name, own = settings.stage_name, settings.stage
        is_new = name == next(iter(self._recipe.stages)) and not own.start_from and not self._is_ours

        def need(stage: Stage) -> Need:
            lora, muon = stage.lora, stage.optimizer == "muon"
            workers = self._workers(stage.min_workers or stage.workers)
            training = transformer.Training(
                self._config,
                positions=_padded(stage.packing.max_tokens),
                frozen=stage.trainable == "new" or lora is not None,
                images_learn=stage.trainable == "new" or is_new,
                rank=lora.rank if lora else 0,
                targets=tuple((lora or Lora()).targets),
                checkpointing=stage.gradient_checkpointing,
                zero_stage=None if muon else stage.zero_stage,
                offload=stage.offload_optimizer and not muon,
                muon=muon,
                workers=workers,
                batches=math.ceil(stage.packs_per_step / workers),
            )
            return self._need(training.peak, workers, *training.host)

        ways = [(1, False), (2, False), (1, True), (2, True), (3, False), (3, True)]
        most = min(self._hardware.gpus, own.packs_per_step)
        more = [{"workers": most} | ({"min_workers": most} if own.min_workers else {})] * (
            most > (own.min_workers or own.workers)
        )
        first: list[Changes] = [{}, {"optimizer": "adamw"}] if own.optimizer == "muon" else [{}]
        smaller: list[Changes] = [{}, {"offload_optimizer": True}, {"lora": own.lora or Lora()}]
        longest = 2 * max(self._schedule(level).tokens for level in own.levels)
        shorter = [{"packing.max_tokens": n} for n in _halves(own.packing.max_tokens)[1:] if n >= longest]
        return Load(
            need,
            "stage",
            f"stages.{name}",
            [{"zero_stage": zero, "gradient_checkpointing": on} for zero, on in ways],
            [{**a, **b, **c} for b, a, c in product(smaller, first, [{}, *more, *shorter])],
        )

    def _reinforcement(self, settings: ReinforceSettings) -> Iterator[Load]:
        schedule, own = _largest(settings.level), settings.reinforcement
        source, workers = schedule.tokens * isinstance(own.prompts, SceneEdits), self._workers(own.workers)

        def rollouts(section: Reinforcement) -> float:
            images = min(section.pictures_per_batch, section.pictures_per_prompt)
            return self._generating(schedule, images, section.sampling)

        def learning(section: Reinforcement) -> Need:
            rows = min(section.pictures_per_batch, section.pictures_per_prompt) * _rows(section.sampling)
            scored = sum(schedule.lengths[: section.scales])
            training = transformer.Training(
                self._config,
                positions=_padded(rows * (transformer.PROMPT_TOKENS + source + scored)),
                frozen=bool(section.adapter_rank),
                images_learn=False,
                rank=section.adapter_rank,
                checkpointing=section.gradient_checkpointing,
                workers=workers,
                batches=math.ceil(section.prompts_per_step / workers)
                * math.ceil(section.pictures_per_prompt / section.pictures_per_batch),
                scored=rows * scored,
            )
            model = 2 * transformer.weights_of(self._config).whole
            peak = training.peak + 2 * tokenizer.weights(self._decoder)
            if not section.rollout_actors:
                peak = max(peak, training.state + rollouts(section) - model)
            reference = model * bool(section.kl_weight and not section.adapter_rank)
            each, first = training.host
            snapshots = 2 * training.learning * (section.lag + 1)
            return self._need(peak + reference, workers, each + snapshots, first)

        sizes = _halves(own.pictures_per_batch)
        ways = [
            {"gradient_checkpointing": on, "pictures_per_batch": n} for on in (False, True) for n in sizes
        ]
        remedies: list[Changes] = [{"adapter_rank": own.adapter_rank or 16}]
        yield Load(learning, "reinforcement", "reinforcement", ways, remedies)
        if own.rollout_actors:
            yield Load(
                lambda section: self._apart(rollouts(section), section.rollout_actors),
                "reinforcement",
                "reinforcement",
                [{"pictures_per_batch": n} for n in sizes],
                role="rollouts",
            )

    def _tokenizer(self, settings: TokenizerSettings) -> Load:
        name, own = settings.stage_name, settings.tokenizer
        config = self._decoder if name == "decoder" else self._encoder
        config = config.pixel_branch() if name == "pixel" else config
        schedules, batches = list(map(_largest, settings.levels)), own.batch_sizes(settings.levels)

        def need(shared: TokenizerShared) -> Need:
            workers = self._workers(shared.workers)
            training = tokenizer.Training(
                config,
                decoder_alone=name == "decoder",
                perceptual=bool(shared.losses.perceptual),
                judged=settings.stage.adversarial_start is not None,
                averaged=shared.ema is not None,
                checkpointing=bool(shared.gradient_checkpointing),
                workers=workers,
            )
            peaks = []
            for schedule, images in zip(schedules, batches, strict=True):
                at_once = shared.at_once(images, workers)
                peaks.append(training.peak(schedule, max(1, images // workers), at_once))
                fitted = max(1, min(256, _FITTED_PIXELS // (schedule.width * schedule.height)))
                peaks.append(training.state + tokenizer.encoding(config, schedule, fitted))
            # Each process builds the tokenizer and its teacher, and later holds its part of a checkpoint.
            return self._need(
                max(peaks), workers, max(8 * tokenizer.weights(config), training.state / workers)
            )

        sizes = [None, *_halves(own.batch_size // self._workers(own.workers))[1:]]
        # The discriminator sees a worker's whole share.
        can_double = 2 * own.workers <= self._hardware.gpus and not min(batches) % (2 * own.workers)
        ways = [{"gradient_checkpointing": on, "micro_batch": n} for on in (None, True) for n in sizes]
        return Load(need, "tokenizer", "tokenizer", ways, [{"workers": 2 * own.workers}] * can_double)

    def _semantic(self, settings: SemanticSettings) -> Load:
        config, weights = preset_config(settings.preset), semantic_step(self._recipe).weights

        def need(own: SemanticEncoder) -> Need:
            activations = tokenizer.semantic_training(config, own.side, own.batch_size)
            return self._need(18 * weights + activations, 1, 12 * weights + 3 * own.pictures * own.side**2)

        remedies = [{"batch_size": n} for n in _halves(settings.semantic.batch_size)[1:-1]]
        return Load(need, "semantic", "tokenizer.semantic", remedies=remedies)

    def _diffusion(self, settings: DiffusionSettings) -> Load:
        schedule, workers = _largest(settings.level), self._workers(settings.stage.workers)
        share, upscale = max(1, settings.stage.batch_size // workers), UPSCALE[settings.stage_name]

        def need(stage: DiffusionStage) -> Need:
            step = self._denoising(settings.backbone, schedule, upscale, True, stage.gradient_checkpointing)
            images = min(share, stage.pictures_at_once or share)
            encoding = tokenizer.encoding(self._encoder, schedule, images)
            learning = 4 * tokenizer.weights(self._encoder) + images * step.image
            peak = step.weights + 3 * step.learning + max(encoding, learning)
            return self._need(peak, workers, max(step.weights, 3 * step.learning / workers))

        sizes = [None, *_halves(share)[1:]]
        ways = [{"gradient_checkpointing": on, "pictures_at_once": n} for on in (False, True) for n in sizes]
        return Load(need, "stage", f"diffusion.{settings.stage_name}", ways)

    # Without gradients --------------------------------------------------------------------------------

    def _extraction(self) -> Load:
        def need(tokens: Tokens) -> Need:
            peak = max(
                tokenizer.encoding(
                    self._encoder, one, tokens.batch_size or max(1, _EXTRACTED_TOKENS // one.tokens)
                )
                for one in map(self._schedule, self._recipe.image_levels or self._recipe.levels)
            )
            sharing = max(1, int(1 / tokens.gpus_per_worker))
            one = self._apart(peak, tokens.workers or self._hardware.gpus)
            return Need(sharing * one.gpu, sharing * one.host)

        remedies: list[Changes] = [{"gpus_per_worker": 1}, *({"batch_size": n} for n in _halves(32))]
        return Load(need, "tokens", "tokens", remedies=remedies)

    def _generation(self, settings: EvaluateSettings | MetricsSettings | DrawSettings) -> Load:
        """For one image: a batch that does not fit is halved."""
        schedule = _largest(settings.level)
        sampling = (
            settings.evaluation.sampling if isinstance(settings, EvaluateSettings) else settings.sampling
        )
        peak = self._generating(schedule, 1, sampling) + _JUDGES_BYTES * isinstance(settings, MetricsSettings)
        peak += self._refining(getattr(settings, "refinement", None), schedule)
        workers = self._hardware.gpus if isinstance(settings, DrawSettings) else 1
        return Load(lambda _: self._apart(peak, workers), "level", "levels")

    def _reconstruction(self, settings: TokenizerEvaluationSettings | DiffusionEvaluationSettings) -> Load:
        is_plain = isinstance(settings, TokenizerEvaluationSettings)
        levels = (
            settings.levels.values()
            if isinstance(settings, TokenizerEvaluationSettings)
            else [settings.level]
        )
        schedule = _largest(*levels)
        peak = max(way(self._decoder, schedule, 1) for way in (tokenizer.encoding, tokenizer.decoding))
        peak += self._refining(None if is_plain else getattr(settings, "refinement", None), schedule)
        return Load(lambda _: self._apart(peak, 1), "evaluation", "tokenizer_evaluation")

    def _generating(self, schedule: ScaleSchedule, images: int, sampling: Sampling) -> float:
        """In bf16. Images are decoded one by one, when the cache is no longer needed."""
        codes = transformer.generating(self._config, schedule, images * _rows(sampling))
        decoding = tokenizer.decoding(self._decoder, schedule, 1) / 2
        model = 2 * transformer.weights_of(self._config).whole
        return model + max(codes + 2 * tokenizer.weights(self._decoder), decoding)

    def _refining(self, refinement: Refinement | None, schedule: ScaleSchedule) -> float:
        if refinement is None or self._recipe.diffusion is None:
            return 0
        upscale = UPSCALE[list(self._recipe.diffusion.stages)[-1]]
        step = self._denoising(refinement.backbone, schedule, upscale, False, False)
        return float(step.weights + step.image)

    def _denoising(
        self,
        backbone: BackboneSettings,
        schedule: ScaleSchedule,
        upscale: int,
        learns: bool,
        checkpointing: bool,
    ) -> Any:
        # They need an extra.
        from nextscale.jobs.diffusion.decoder import DecoderConfig
        from nextscale.jobs.estimate._diffusion_memory import diffusion_step

        config = DecoderConfig(self._encoder.code_features, self._encoder.stride, upscale)
        return diffusion_step(backbone, config, schedule, learns, checkpointing)

    # What they share ----------------------------------------------------------------------------------

    def _need(self, peak: float, workers: int, each: float, first: float = 0) -> Need:
        """Of a training, from bytes: on a GPU, on the host for each worker, and more for the first."""
        here = min(workers, self._hardware.gpus_per_host)
        gpu = peak / GIB + CUDA_GIB + NCCL_GIB * (workers > 1)
        return Need(gpu, here * (PROCESS_GIB + each / GIB) + first / GIB)

    def _apart(self, peak: float, workers: int) -> Need:
        """Of processes that do not communicate, and load their weights straight to a GPU."""
        return Need(peak / GIB + CUDA_GIB, min(workers, self._hardware.gpus_per_host) * PROCESS_GIB)

    def _workers(self, wanted: int) -> int:
        return wanted if self._recipe.device == "cuda" else max(1, min(wanted, self._hardware.gpus))

    def _schedule(self, level: str) -> ScaleSchedule:
        return _largest(self._recipe.levels[level])

    @cached_property
    def _config(self) -> TransformerConfig:
        return shapes_of(self._recipe)

    @cached_property
    def _encoder(self) -> TokenizerConfig:
        return tokenizer_shapes(self._recipe)

    @cached_property
    def _decoder(self) -> TokenizerConfig:
        return tokenizer_shapes(self._recipe, "decoder")

    @cached_property
    def _is_ours(self) -> bool:
        """Whether the first stage starts from a model that has learnt images."""
        name = self._recipe.model.pretrained
        return bool(name and self._config and not known_backbone(name) and own_folder(name))


def _largest(*levels: Level) -> ScaleSchedule:
    return max(
        (one for level in levels for one in level.schedules()), key=lambda one: (one.lengths[-1], one.tokens)
    )


def _rows(sampling: Sampling) -> int:
    """Of the cache for one image."""
    return 1 + ({sampling.guidance, sampling.final_guidance} - {None} != {1})


def _padded(positions: int) -> int:
    return -(-positions // PADDED_TO) * PADDED_TO


def _halves(number: int) -> list[int]:
    """A number, half of it, and so on down to 1; rounded up."""
    return [number, *_halves(-(-number // 2))] if number > 1 else [1]
