"""Collect the checks that a run's models have supported architectures and compatible sizes.

The checks load torch, so each is imported only if a job needs it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial

from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice, warn
from nextscale.jobs.common.vlm.settings import TransformersModel
from nextscale.jobs.curate.pictures.settings import EmbedSettings
from nextscale.jobs.curate.t2i.settings import LocateSettings, TopicSettings
from nextscale.jobs.curate.video.settings import RaftFlow, TrackSettings
from nextscale.jobs.generate.replay.settings import ReplaySettings
from nextscale.jobs.plan.preflight.filters import filter_checks
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import CompareSettings, EncoderReward, ObjectsReward, ReinforceSettings
from nextscale.jobs.tokenize.diffusion.settings import DiffusionSettings
from nextscale.jobs.tokenize.tokenizer.pretrained_names import ImportSettings
from nextscale.jobs.tokenize.tokenizer.settings import CodebookSettings, TokenizerSettings
from nextscale.model.diffusion.settings import Small
from nextscale.model.scales import nearest

Check = Callable[[], object]


def fit_checks(
    recipe: Recipe, jobs: Mapping[str, BaseModel], runs_here: bool, was_trained: bool, runs: bool = False
) -> Iterator[Check]:
    """Yield the checks that these jobs' models and filters are usable and compatible with the recipe.

    Each check is a function that raises `UserError` on failure.

    Args:
        jobs: the settings of each job, by its asset's key.
        runs_here: whether the jobs are about to run on this machine, so that its memory matters.
        was_trained: whether the home has already trained the recipe's `model`; see `check_transformer`.
        runs: whether the jobs are about to run on any machine, so that weights may be downloaded.
    """
    yield from _recipe_checks(recipe, jobs, was_trained)
    if runs_here and any(key.startswith(("tokenizer/", "tokens/", "evaluation/")) for key in jobs):
        yield partial(_fetch_autoencoder, recipe)
    if recipe.tokenizer.small_decoder and any(key.startswith("training/") for key in jobs):
        from nextscale.jobs.plan.preflight.small_decoder import check_small_decoder

        yield partial(check_small_decoder, recipe.tokenizer, runs)
    for settings in jobs.values():
        yield from _job_checks(recipe, settings, runs_here)
        yield from _reward_checks(settings.training if isinstance(settings, CompareSettings) else settings)
    yield from filter_checks(recipe, jobs, runs_here)
    yield from _detector_checks(recipe, jobs)


def _recipe_checks(recipe: Recipe, keys: Collection[str], was_trained: bool) -> Iterator[Check]:
    areas = {key.partition("/")[0] for key in keys}
    if "packs" in areas or "tokenizer/pixel" in keys or "tokenizer/joint" in keys:
        from nextscale.jobs.plan.preflight.tokenizer_checks import check_tokenizer

        yield partial(check_tokenizer, recipe)
    if areas & {"packs", "training"}:
        from nextscale.jobs.plan.preflight.transformer import check_transformer

        yield partial(check_transformer, recipe, was_trained)
    if "training" in areas:
        from nextscale.jobs.plan.preflight.start_models import check_starts

        yield partial(check_starts, recipe)
        if recipe.model.pretrained:
            from nextscale.jobs.plan.preflight.language_model import warn_of_high_rates

            yield partial(warn_of_high_rates, recipe)
        if recipe.replay and recipe.replay.share and not (recipe.replay.prompts or recipe.replay.texts):
            fix = "Set it to prompts that the model must keep following, or replay.share to 0"
            what = "no prompts are set, so the model may forget what it has learnt"
            yield partial(warn, Notice(f"replay.prompts: {what}. {fix}"))


def _job_checks(recipe: Recipe, settings: BaseModel, runs_here: bool) -> Iterator[Check]:
    if isinstance(settings, ImportSettings):
        from nextscale.jobs.tokenize.tokenizer.pretrained import require_part

        yield partial(require_part, settings)
    if isinstance(settings, CodebookSettings):
        yield partial(_check_codebook, recipe, settings)
    if isinstance(settings, EmbedSettings | TopicSettings) and _is_published(settings):
        from nextscale.jobs.plan.preflight.encoder_checks import check_encoder

        yield partial(check_encoder, recipe, settings)
    if isinstance(settings, LocateSettings):
        yield partial(_check_subject_encoder, settings)
    if isinstance(settings, TokenizerSettings) and settings.pretrained:
        from nextscale.jobs.tokenize.tokenizer.start import configure

        yield partial(configure, settings, recipe.seed)
    for model in {value.model for _, value in settings if isinstance(value, TransformersModel)}:
        from nextscale.jobs.common.vlm.transformers_model import require_supported

        yield partial(require_supported, model)
    if isinstance(settings, TrackSettings) and isinstance(settings.flow, RaftFlow) and runs_here:
        from nextscale.jobs.curate.video.raft_weights import load_raft

        yield partial(load_raft, settings.flow)
    if isinstance(settings, ReplaySettings):
        from nextscale.jobs.generate.replay.run import read_prompts

        yield partial(read_prompts, settings, recipe.seed)
    if isinstance(settings, DiffusionSettings) and runs_here and not isinstance(settings.backbone, Small):
        yield partial(_check_diffusion_backbone, recipe, settings)


def _reward_checks(settings: BaseModel) -> Iterator[Check]:
    if not isinstance(settings, ReinforceSettings):
        return
    for name, reward in settings.reinforcement.rewards.items():
        if isinstance(reward, EncoderReward):
            from nextscale.jobs.reinforce.reward_encoders import check_reward_encoder

            yield partial(check_reward_encoder, name, reward, settings.semantic)


def _is_published(settings: EmbedSettings | TopicSettings) -> bool:
    return bool(
        settings.pretrained or (settings.embedding and settings.embedding.encoder.kind == "transformers")
    )


def _check_subject_encoder(settings: LocateSettings) -> None:
    from nextscale.jobs.curate.t2i.main_subject.attention import require_dinov2
    from nextscale.jobs.curate.t2i.main_subject.locate import BLAMED
    from nextscale.model.exports.errors import blame_setting

    with blame_setting(*BLAMED):
        require_dinov2(settings.encoder)


def _fetch_autoencoder(recipe: Recipe) -> None:
    section = recipe.tokenizer
    if section.is_frozen:
        from nextscale.jobs.tokenize.tokenizer.pretrained import fetch_autoencoder

        fetch_autoencoder(section)


def _check_codebook(recipe: Recipe, settings: CodebookSettings) -> None:
    from nextscale.jobs.plan.estimate.sources import survey
    from nextscale.jobs.tokenize.tokenizer.fit import recall_autoencoder_config, require_images

    config = recall_autoencoder_config(settings.autoencoder, settings.codebook_size)
    if recipe.sources.t2i is None or recipe.may_leave_out("t2i"):  # The other families have images too.
        return
    try:
        images = survey(recipe, "t2i").count
    except UserError:  # The source's size is unknown until it is read.
        return
    require_images(round(images), config, nearest(settings.level.schedules(), 1, 1))


def _check_diffusion_backbone(recipe: Recipe, settings: DiffusionSettings) -> None:
    import torch

    from nextscale.jobs.tokenize.diffusion.train import require_backbone
    from nextscale.jobs.tokenize.tokenizer.pretrained import config_of

    device = torch.device("cuda" if recipe.device != "cpu" and torch.cuda.is_available() else "cpu")
    require_backbone(settings, config_of(recipe.tokenizer), device, settings.stage.workers)


def _detector_checks(recipe: Recipe, jobs: Mapping[str, BaseModel]) -> Iterator[Check]:
    rewards = recipe.reinforcement.rewards if recipe.reinforcement and "training/rl" in jobs else {}
    judges: dict[str, object] = {f"reinforcement.rewards.{name}": one for name, one in rewards.items()}
    for name, benchmark in recipe.benchmarks.items():
        if any(key.startswith("evaluation/") and key.endswith(f"/{name}") for key in jobs):
            judges[f"benchmarks.{name}.scorer"] = getattr(benchmark, "scorer", None)
    for where, judge in judges.items():
        if isinstance(judge, ObjectsReward):
            from nextscale.jobs.reinforce.detector import require_detector

            yield partial(require_detector, judge, where)
