"""Estimate the work of every asset in a recipe: the records that it processes and the networks that it runs.

Record counts are propagated from the sources through the asset graph.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from functools import cache, cached_property, partial
from typing import Any

import numpy as np

from nextscale.infra.errors import UserError
from nextscale.infra.families import FAMILY_SPECS, SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Family
from nextscale.jobs.benchmarks.editcanvas.tasks import CATEGORIES
from nextscale.jobs.benchmarks.settings import EditCanvas, LmmsEval, PluginBenchmark
from nextscale.jobs.benchmarks.suite import load_suite
from nextscale.jobs.common.models.small_decoder import find_small_decoder
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.training.checkpoints.writing import KEPT
from nextscale.jobs.curate.behaviour import load_behaviour
from nextscale.jobs.discovery.discover import raw_asset
from nextscale.jobs.evaluate.settings import CAPTIONS, ENCODER, FID, LEAST_IMAGES, TEXT_ENCODER
from nextscale.jobs.generate.replay.settings import TEXTS_PER_UNIT
from nextscale.jobs.pack.mixture import cap_tokens, choose_tokens, describe_usage
from nextscale.jobs.pack.plan import WINDOW_DOCUMENTS
from nextscale.jobs.pack.settings import CAPPED, USAGE
from nextscale.jobs.pack.split import UNIT_BYTES
from nextscale.jobs.plan.estimate.activations import Learner
from nextscale.jobs.plan.estimate.checkpoint_bytes import count_checkpoints, estimate_training_bytes
from nextscale.jobs.plan.estimate.curation_work import estimate_curation
from nextscale.jobs.plan.estimate.network_sizes import shapes_of, tokenizer_shapes
from nextscale.jobs.plan.estimate.networks import (
    Pass,
    diffusion_pass,
    encoder_pass,
    semantic_step,
    small_decoder_pass,
    tokenizer_pass,
    transformer_call,
    transformer_step,
    vision_transformer_pass,
)
from nextscale.jobs.plan.estimate.pack_counts import estimate_pack_tokens
from nextscale.jobs.plan.estimate.rates import Amounts, Rates
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.plan.estimate.sources import merged
from nextscale.jobs.plan.estimate.steps import Step as Step
from nextscale.jobs.plan.estimate.steps import Work as Work
from nextscale.jobs.plan.estimate.token_bytes import count_document_bytes, count_latent_bytes
from nextscale.jobs.plan.estimate.training_loads import describe_learner
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.stage_packs import find_rebalancing
from nextscale.jobs.reinforce.settings import CuratedCaptions, EncoderReward, LikenessReward, Reinforcement
from nextscale.jobs.sample_data.scenes.prompts import fixed_prompts
from nextscale.jobs.tokenize.diffusion.settings import UPSCALE, StageName
from nextscale.jobs.tokenize.extract.settings import StageUse
from nextscale.jobs.tokenize.extract.used_documents import share_for
from nextscale.jobs.tokenize.extract.views import canvas
from nextscale.jobs.tokenize.tokenizer.fit import sample_size
from nextscale.jobs.train.readings import report_readings, size_stage
from nextscale.jobs.train.settings import Stage
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, position_count
from nextscale.model.transformer.sequence.passes import list_pass_cells

PICTURES: dict[str, int] = {
    spec.name: spec.images for spec in FAMILY_SPECS if spec.images is not None and spec.images != 1
}
"""The number of images in a typical document, for each family in which it is not 1."""
READ: dict[str, int] = {
    spec.name: spec.images - spec.generates_images
    for spec in FAMILY_SPECS
    if spec.images and spec.images > spec.generates_images and spec.target != "interleaved"
}
"""The number of images per document that are only input to the model and have no loss, by family.

`model.context_mode` decides how many token positions they take.
"""
DRAWING = 2 * 2.6 / 3
"""The time to generate an image, divided by the time to train on it.

Generation takes two forward passes for guidance, each 2.6 times slower than its FLOPs suggest
(measured on a CPU). Training takes one forward and one backward pass.
"""
BYTES_PER_WEIGHT = 4 + 2 * 12
"""The bytes that a tokenizer's training stores per parameter: the model, and two whole checkpoints."""
PUBLISHED_ENCODER = Pass(flops=162e9)
"""The cost of embedding one image with a ViT-L/14, which is assumed for any encoder of unknown size."""
_JUDGE_SIZES = {ENCODER: (384, 12, 14), TEXT_ENCODER: (768, 12, 16)}
"""The width, layers and patch size of the default scoring models of `metrics`: DINOv2-S and SigLIP-B."""
_INCEPTION = Pass(flops=11e9)
_SUBJECT_PATCHES, _COARSE_SUBJECT_PATCHES = 192, 36
"""The number of patches in which the subject of a 4:3 photo is searched for, in full and coarsely."""
_DECODED_BACK = 8
"""The number of images that a token job decodes for its preview."""
_PREVIEWS = 4
"""The number of images that a training generates at each checkpoint."""
_IMAGES_OF_OTHER_TASKS = 6
"""The number of images that one example of each task but the edits takes to generate. A story has two."""
_IMAGES_OF_ONE_SHAPE_TASKS = 15
"""The same for all tasks of the scenes with one shape: five images each before, after and as a control."""
_SCALE_STRIPS = 2
"""The number of images that an evaluation decodes after every scale."""
_SCENE_TAGS, _SCENE_PROMPTS = 6, 100
_UNCOMPRESSED = 1.6
"""The size of the uncompressed rows that packing moves between its steps, relative to the packs."""


def work_of(
    recipe: Recipe, steps: Iterable[Step], sources: Mapping[Family, Records], rates: Rates, home: str = ""
) -> list[Work]:
    """Estimate the work of each of a recipe's assets. `steps` must list upstream assets first.

    `home` matters only if it is in a bucket, where a GPU does not cache latents and equal packs are copied.

    Raises:
        UserError: the recipe names an unknown model.
    """
    flow = _Flow(recipe, sources, rates, home)
    ways: dict[str, Callable[[Step], Work]] = {
        "curate.t2i.main_subject.locate": flow.locate,
        "curate.t2i.main_subject.typical": flow.typical,
        "curate.corrections.run": flow.correct,
        "tokenize.semantic.train": flow.semantic,
        "tokenize.tokenizer.train": flow.tokenizer,
        "tokenize.tokenizer.pretrained": Work,
        "tokenize.tokenizer.copy_stage": Work,
        "tokenize.tokenizer.fit": flow.codebook,
        "tokenize.tokenizer.assess": flow.assess,
        "tokenize.diffusion.train": flow.diffusion,
        "tokenize.diffusion.assess": flow.assess_diffusion,
        "generate.replay.run": flow.replay,
        "generate.replay.texts": flow.replay_texts,
        "tokenize.extract.find_used": Work,
        "tokenize.extract.run": flow.extract,
        "pack.run": flow.pack,
        "pack.data_cards.run": Work,
        "train.run": flow.train,
        "reinforce.run": flow.reinforce,
        "reinforce.compare": flow.compare_rewards,
        "evaluate.run": flow.evaluate,
        "evaluate.metrics_job": flow.metrics,
        "evaluate.in_context": flow.in_context,
        "evaluate.families.run": flow.families,
        "evaluate.overview.run": flow.overview,
        "evaluate.tasks.run": flow.tasks,
        "benchmarks.draw": flow.benchmark,
        "benchmarks.editcanvas.make": lambda step: Work(step, answers=2 * step.settings.size),
        "benchmarks.prompts": Work,
        "benchmarks.decontamination.index": Work,
        "benchmarks.score": Work,
        "benchmarks.lmms": partial(Work, note="not included: lmms-eval's tasks"),
    }
    return [ways.get(step.job, flow.curate)(step) for step in steps]


class _Flow:
    """An estimator of each asset's work, which tracks the records that every asset passes downstream."""

    def __init__(self, recipe: Recipe, sources: Mapping[Family, Records], rates: Rates, home: str) -> None:
        self._recipe, self._rates, self._home = recipe, rates, home
        self._caches_latents = recipe.tokens.device == "cpu" or not storage.is_remote(home)
        self._kept = {raw_asset(family): records for family, records in sources.items()}
        self._documents: dict[str, list[Records]] = {}
        self._pack, self._runner = cache(self._pack_of), Runner("cpu", recipe.inference)
        self._tokenizer = cache(partial(tokenizer_shapes, recipe))

    def correct(self, step: Step) -> Work:
        self._kept[step.key] = self._kept[step.inputs[0]]
        return Work(step)

    def curate(self, step: Step) -> Work:
        found = merged([self._kept[key] for key in step.inputs])
        work, self._kept[step.key] = estimate_curation(step, found, self._recipe, self._rates)
        embedding = getattr(step.settings, "embedding", None) if step.job == "curate.pictures.embed" else None
        if not embedding or (
            embedding.encoder.kind == "semantic" and not self._recipe.tokenizer.semantic.pretrained
        ):
            return work
        name = embedding.encoder.model if embedding.encoder.kind == "transformers" else None
        encoder = (encoder_pass(name, self._runner) if name else None) or PUBLISHED_ENCODER
        return replace(work, passes=((found.count, encoder),))

    def locate(self, step: Step) -> Work:
        patches = _COARSE_SUBJECT_PATCHES if step.settings.coarse else _SUBJECT_PATCHES
        work, encoder = self.curate(step), encoder_pass(step.settings.encoder, self._runner, patches)
        return replace(work, passes=((work.records, encoder or PUBLISHED_ENCODER),))

    def typical(self, step: Step) -> Work:
        work, found = self.curate(step), self._kept[step.inputs[0]]
        most = (step.settings.max_images or math.inf) * found.drops
        self._kept[step.key] = found.times(min(1, most / max(1, found.count)))
        return work

    def semantic(self, step: Step) -> Work:
        settings = self._recipe.tokenizer.semantic
        passes = [(settings.steps, semantic_step(self._recipe))]
        return _training(step, settings.steps * settings.batch_size, passes, 1, settings.threads)

    def tokenizer(self, step: Step) -> Work:
        shared, stage = self._recipe.tokenizer, step.settings.stage
        sizes, steps = shared.batch_sizes(step.settings.levels), stage.steps / len(shared.levels)
        name = step.settings.stage_name
        one = partial(
            tokenizer_pass,
            self._tokenizer("joint").pixel_branch() if name == "pixel" else self._tokenizer(name),
            task=name,
            judged=stage.adversarial_start is not None,
            perceptual=bool(shared.losses.perceptual),
        )
        passes = [
            (steps * shared.workers, one(self._schedule(level), pictures=size // shared.workers))
            for level, size in zip(shared.levels, sizes, strict=True)
        ]
        return _training(step, steps * sum(sizes), passes, shared.workers, shared.threads)

    def codebook(self, step: Step) -> Work:
        level = self._recipe.tokenizer_levels[0]
        images = min(
            sample_size(self._tokenizer("joint"), self._schedule(level)), self._kept[step.inputs[0]].count
        )
        return Work(step, records=images, passes=((images, self._encode(level)),), workers=max(1, images))

    def assess(self, step: Step) -> Work:
        pictures = min(step.settings.evaluation.pictures, 0.02 * self._kept[step.inputs[0]].count)
        both = [one for level in step.settings.levels for one in (self._encode(level), self._decode(level))]
        stages = len(self._recipe.tokenizer.trainings) or (2 if self._recipe.tokenizer.pretrained else 1)
        return Work(step, records=pictures, passes=tuple((stages * pictures, one) for one in both))

    def diffusion(self, step: Step) -> Work:
        assert self._recipe.diffusion is not None
        level, stage, upscale = (
            self._recipe.diffusion.level,
            step.settings.stage,
            UPSCALE[step.settings.stage_name],
        )
        one = diffusion_pass(
            step.settings.backbone, self._schedule(level), upscale, stage.batch_size // stage.workers
        )
        seen, again = stage.steps * stage.batch_size, 4 / 3 if stage.gradient_checkpointing else 1
        passes = [(stage.steps * stage.workers * again, one), (seen, self._encode(level))]
        return _training(step, seen, passes, stage.workers, stage.threads)

    def assess_diffusion(self, step: Step) -> Work:
        diffusion = self._recipe.diffusion
        assert diffusion is not None
        pictures = min(step.settings.evaluation.pictures, 0.02 * self._kept[step.inputs[0]].count)
        passes = tuple(self._refine(pictures, diffusion.level, stage) for stage in diffusion.stages)
        return Work(step, records=pictures, passes=passes, note="not included: OCR")

    def _refine(self, pictures: float, level: str, stage: StageName | None = None) -> tuple[float, Pass]:
        """Return the number of diffusion sampling passes for decoding these images, and the cost of one pass.

        The decoder is that of the diffusion stage `stage`, or of the last stage by default.
        """
        diffusion = self._recipe.diffusion
        assert diffusion is not None
        how, upscale = diffusion.sampling, UPSCALE[stage or list(diffusion.stages)[-1]]
        times = pictures * how.steps * sum(map(bool, how.weights))
        return times, diffusion_pass(diffusion.backbone, self._schedule(level), upscale)

    def replay(self, step: Step) -> Work:
        count, own = step.settings.images, self._kept[raw_asset("t2i")]
        self._kept[step.key] = own.times(count / max(1, own.count))
        return self._generation_work(step, count, next(iter(self._recipe.stages.values())).level)

    def replay_texts(self, step: Step) -> Work:
        count, tokens = step.settings.prose + step.settings.dialogues, step.settings.tokens
        self._kept[step.key] = Records(count=count, kilobytes=tokens / 250, megapixels=0, text_tokens=tokens)
        # Text has no guidance, so a token takes half the time of an image's code.
        passes = ((count * DRAWING / 2, transformer_step(self._config, [TextPart([0] * tokens)], 1, False)),)
        size, units = 4.0 * count * tokens, math.ceil(count / TEXTS_PER_UNIT)
        return Work(step, records=count, tokens=count * tokens, bytes=size, passes=passes, workers=units)

    def extract(self, step: Step) -> Work:
        family, found = step.inputs[0].partition("/")[0], self._kept[step.inputs[0]]
        self._documents.setdefault(family, []).append(found)
        levels = step.levels or tuple(self._recipe.levels)[:1]  # Text tokens are the same at every level.
        drops = found.drops if step.by_drop else 1
        counts = {
            one: found.count * (self._used_fraction(family, one, found) if step.levels else 1)
            for one in levels
        }
        tokens = sum(count * self._length(family, level) for level, count in counts.items())
        records, views = found.count * len(levels), self._count_views(family, levels[0])
        size = sum(count * self._count_bytes(family, level, views) for level, count in counts.items())
        size += records * self._rates.of(step.job).bytes
        if step.observed and step.observed.bytes is not None:
            size = records * step.observed.bytes
        encodings = [self._encoding(step, family, one, counts[one]) for one in step.levels]
        on_gpu, config = self._recipe.tokens.device != "cpu", self._tokenizer("joint")
        in_bf16 = self._recipe.inference.precision == "bf16" or (
            on_gpu and self._recipe.inference.precision == "auto"
        )
        for level, (images, _) in zip(step.levels, encodings, strict=True) if self._caches_latents else ():
            size += images * count_latent_bytes(config, self._canvas(family, level), in_bf16)
        decoded = sum(counts[one] for one in step.levels)
        codes = sum(
            counts[one] * self._pictures(family, one) * self._schedule(one).tokens for one in step.levels
        )
        return Work(
            step,
            records=records,
            megabytes=decoded * found.kilobytes / 1e3,
            megapixels=decoded * found.megapixels,
            # A CPU quantises every view, and 1,000 codes count as one record of that part.
            extras=() if on_gpu else ((f"{step.job}+quantise", Amounts(codes * views / 1e3)),),
            inputs=records,
            shards=found.shards * len(levels),
            tokens=tokens,
            bytes=size,
            passes=(*encodings, *self._count_previews(step.levels, drops * _DECODED_BACK)),
            jobs=len(levels) * drops,
            workers=min(max(1, found.shards / drops), self._recipe.tokens.workers or math.inf),
        )

    def _encoding(self, step: Step, family: str, level: str, documents: float) -> tuple[float, Pass]:
        images, tokens, config = self._pictures(family, level), self._recipe.tokens, self._tokenizer("joint")
        passes = documents * images * (2 if images == 1 and tokens.views and tokens.views.flip else 1)
        # `understanding/written` uses the images of t2i, whose latents are already cached.
        is_cached = config.autoencoder and self._caches_latents and step.inputs[0] == "understanding/written"
        is_cached = is_cached and level in self._recipe.levels_of("t2i")
        return 0 if is_cached else passes, tokenizer_pass(
            config, self._canvas(family, level), "encode", runner=self._runner
        )

    def _canvas(self, family: str, level: str) -> ScaleSchedule:
        views = self._recipe.tokens.views if self._pictures(family, level) == 1 else None
        return canvas(self._schedule(level), views)

    def _count_views(self, family: str, level: str) -> int:
        views = self._recipe.tokens.views
        return views.count if views and self._pictures(family, level) == 1 else 1

    def _count_bytes(self, family: str, level: str, views: float) -> float:
        """Return the stored size of a family's typical document with this many views."""
        codes = self._tokenizer("joint").codebook_size
        return count_document_bytes(self._document(family, level), views, self._recipe.tokens, codes)

    def _used_fraction(self, family: str, level: str, found: Records) -> float:
        """Return the fraction of a family's documents that will be tokenised at a level.

        This assumes that all documents pass every selection condition and are large enough.
        """
        if not self._recipe.tokens.only_used:
            return 1.0
        wanted = sum(
            StageUse.of(stage).tokens_of(name)
            for stage in self._recipe.packed_stages.values()
            for name, one in stage.portions.items()
            if (one.family, one.level) == (family, level)
        )
        length = self._length(family, level)
        return share_for(wanted, found.count * length, length)

    def pack(self, step: Step) -> Work:
        name, stage = step.settings.stage_name, self._recipe.stages[step.settings.stage_name]
        families = {(str(one.family), one.level) for one in stage.portions.values()}
        found = merged([one for family, _ in families for one in self._documents[family]])
        available, wanted = self._count_available(stage), self._choose_tokens(name)
        packs, size = self._describe_packs(name) if stage.readings else None, 0.0
        for portion, tokens in wanted.items():
            family, level = str(stage.portions[portion].family), str(stage.portions[portion].level)
            views, documents = self._count_views(family, level), tokens / self._length(family, level)
            each = max(1, min(views, views * available[portion] / tokens)) if stage.packing.compact else views
            size += documents * self._count_bytes(family, level, each)
            size += documents * self._rates.of(f"{step.job}+copies").bytes
            # Held-out documents are packed once, until there are enough of them.
            held_out = stage.packing.held_out * available[portion] / self._length(family, level)
            size += (
                held_out
                * min(1, WINDOW_DOCUMENTS / max(1, found.count))
                * self._count_bytes(family, level, views)
            )
        is_cut = stage.drops or any(one.has_conditions for one in stage.portions.values())
        work = Work(step, found.count, tokens=packs["tokens"] if packs else self._epoch_tokens(name))
        if step.settings.same_as:
            return replace(work, records=0, bytes=size * storage.is_remote(self._home))
        copies = sum(tokens * found.count / sum(available.values()) for tokens in wanted.values())
        return replace(
            work,
            megabytes=size / 1e6,
            extras=((f"{step.job}+copies", Amounts(copies)),),
            bytes=size + found.count * self._rates.of(step.job).bytes,
            scratch_bytes=size * _UNCOMPRESSED,
            workers=max(1, min(found.shards, size / UNIT_BYTES)),
            note="upper bound: counted without `select` and `drops`" if is_cut else "",
        )

    def train(self, step: Step) -> Work:
        stage: Stage = step.settings.stage
        room, weights, readings = stage.packing.max_tokens * stage.packing.fill, stage.mixture, None
        if stage.readings and (metadata := self._describe_packs(step.settings.stage_name)):
            readings = report_readings(step.settings.stage_name, stage, metadata)
            stage, weights = size_stage(stage, metadata), metadata[USAGE]["shares"]
        total = sum(weights.get(name, 0) for name in stage.portions)
        asked = stage.tokens or (stage.epochs or 0) * self._epoch_tokens(step.settings.stage_name)
        passes, documents, tokens = [], 0.0, 0.0
        for name, portion in stage.portions.items():
            family, level, share = str(portion.family), str(portion.level), weights.get(name, 0) / total
            length = self._length(family, level)
            copies = max(1, int(room // length))
            packs = share * (stage.steps * stage.packs_per_step or asked / (copies * length))
            again = 4 / 3 if stage.gradient_checkpointing else 1
            one = self._pack(family, level, copies, stage.cpu_precision == "bf16")
            passes.append(
                (packs * again, one if stage.gpu_precision == "auto" else replace(one, allows_fp16=False))
            )
            documents, tokens = documents + packs * copies, tokens + packs * copies * length
        if step.settings.stage_name in self._recipe.evaluation.stages:
            previews = _PREVIEWS * math.ceil(stage.steps / stage.checkpoint_every)
            small = self._decode_small(stage.level)
            passes += [(previews, small)] if small else self._count_previews([stage.level], previews)
        work = _training(step, documents, passes, stage.workers, stage.threads)
        steps = stage.steps or math.ceil(
            tokens / self._count_pack_tokens(stage, weights) / stage.packs_per_step
        )
        sized = step.settings.model_copy(update={"stage": stage.model_copy(update={"steps": steps})})
        learner = describe_learner(self._recipe, self._config, sized.stage_name, stage)
        size = estimate_training_bytes(learner, count_checkpoints(sized))
        return replace(work, tokens=tokens, readings=readings, bytes=size, steps=steps)

    def _choose_tokens(self, name: str, is_capped: bool = True) -> dict[str, float]:
        """Estimate the training tokens that a stage packs of each of its own portions that has data."""
        stage = self._recipe.stages[name]
        available = self._count_trainable(stage)
        if not available:
            return {}
        mixture = {one: stage.mixture[one] for one in available}
        wanted = choose_tokens(available, mixture, stage.packing, find_rebalancing(self._recipe, name))
        return cap_tokens(wanted, stage.packing) if is_capped else wanted

    def _describe_packs(self, name: str) -> dict[str, Any] | None:
        """Estimate the metadata of the packs of a stage with `readings`, or return None if it has no data."""
        stage, own, wanted = (
            self._recipe.packed_stages[name],
            self._recipe.stages[name],
            self._choose_tokens(name),
        )
        rebalancing = find_rebalancing(self._recipe, name)
        if not (wanted and rebalancing):
            return None
        available = self._count_trainable(own)
        mixture = {one: own.mixture[one] for one in wanted}
        capped = 1 - sum(wanted.values()) / sum(self._choose_tokens(name, is_capped=False).values())
        # Replay images fill their share of every pack.
        tokens = sum(wanted.values()) * sum(stage.mixture.values()) / sum(own.mixture.values())
        return {
            "packs": tokens / self._count_pack_tokens(own, wanted),
            "tokens": tokens,
            USAGE: describe_usage(available, wanted, mixture, rebalancing).model_dump(),
            **({CAPPED: capped} if capped else {}),
        }

    def reinforce(self, step: Step) -> Work:
        rl = step.settings.reinforcement
        pictures, schedule = rl.steps * rl.prompts_per_step * rl.pictures_per_prompt, self._schedule(rl.level)
        small, tested = self._decode_small(rl.level), rl.reliability_groups * rl.pictures_per_prompt
        drawn = self._generation_work(step, pictures * rl.completions + tested, rl.level, small)
        prefix = sum(schedule.lengths[: rl.scales]) / schedule.tokens
        groups = rl.steps * rl.prompts_per_step
        judged, note = self._reward_passes(
            rl, pictures * rl.completions + (3 if small else 2) * tested, groups
        )
        judged += self._count_previews([rl.level], tested) if small else []
        passes = [(pictures * prefix, self._pack("t2i", rl.level, 1)), *drawn.passes, *judged]
        work = _training(step, pictures, passes, rl.workers + rl.rollout_actors, rl.threads)
        learner = Learner(
            self._config, frozen=bool(rl.adapter_rank), images_learn=False, rank=rl.adapter_rank
        )
        size = estimate_training_bytes(learner, KEPT + rl.steps // (rl.keep_every or math.inf))
        return replace(work, tokens=drawn.tokens, note=note, bytes=size)

    def compare_rewards(self, step: Step) -> Work:
        rl, samples = step.settings.training.reinforcement, step.settings.samples
        work = self._generation_work(step, 2 * samples, rl.level)
        judged, note = self._reward_passes(rl, 2 * samples, samples)
        return replace(work, passes=(*work.passes, *judged), threads=rl.workers * rl.threads, note=note)

    def _reward_passes(
        self, rl: Reinforcement, images: float, prompts: float
    ) -> tuple[list[tuple[float, Pass]], str]:
        """Return the passes of the reward encoders from transformers, and a note on any other judges.

        `images` is the number of generated images, and `prompts` an upper bound on their distinct prompts.
        """
        references, is_whole = dict[tuple[str, int | None], float](), True
        for reward in rl.rewards.values():
            encoder = reward.chosen_encoder if isinstance(reward, EncoderReward) else None
            if encoder is None or encoder.kind != "transformers":
                is_whole &= reward.kind in ("scenes", "colours")
                continue
            network = encoder.model, reward.side if isinstance(reward, LikenessReward) else None
            references.setdefault(network, 0)
            if isinstance(reward, LikenessReward) and isinstance(rl.prompts, CuratedCaptions):
                most = min(prompts, rl.prompts.captions) * reward.references
                references[network] += min(most, self._kept["t2i/captioned"].count)
        passes = [
            (images + count, encoder_pass(name, self._runner, side=side) or PUBLISHED_ENCODER)
            for (name, side), count in references.items()
        ]
        return passes, "" if is_whole else f"not included: {'some of ' * bool(passes)}its judges"

    def evaluate(self, step: Step) -> Work:
        settings = self._recipe.evaluation
        prompts = fixed_prompts() if settings.prompts == "scenes" else settings.prompts
        count = CAPTIONS if prompts == "captions" else prompts if isinstance(prompts, int) else len(prompts)
        level = self._recipe.training(step.key.split("/")[1]).level
        work = self._generation_work(step, count * settings.samples_per_prompt, level)
        strips = self._count_previews([level], _SCALE_STRIPS * len(self._schedule(level).grids))
        return replace(work, passes=(*work.passes, *strips))

    def in_context(self, step: Step) -> Work:
        level = self._recipe.training(step.key.split("/")[1]).level
        queries = min(step.settings.queries, self._kept["in_context/composed"].count * step.settings.held_out)
        # Each query is generated three times: with its own examples, with other examples, and with none.
        work = self._generation_work(step, 3 * queries, level)
        return replace(
            work, passes=(*work.passes, (2 * queries * DRAWING, self._pack("in_context", level, 1)))
        )

    def families(self, step: Step) -> Work:
        stage = self._recipe.stages[step.key.split("/")[1]]
        drawn = {one.family for one in stage.portions.values() if SPECS[str(one.family)].generates_images}
        section = step.settings.family_evaluation
        images = len(drawn) * section.examples * (2 if section.compare_with_start else 1)
        work = self._generation_work(step, images, stage.level)
        return replace(work, threads=section.threads, note="not included: the losses")

    def tasks(self, step: Step) -> Work:
        section = step.settings.task_evaluation
        images = 2 * section.examples * (_IMAGES_OF_OTHER_TASKS + len(set(section.edits)))
        if step.settings.one_shape:
            images = section.examples * _IMAGES_OF_ONE_SHAPE_TASKS
        work = self._generation_work(step, images, self._recipe.training(step.key.split("/")[1]).level)
        return replace(work, bytes=0, threads=section.threads, note="not included: the generated texts")

    def overview(self, step: Step) -> Work:
        images = sum(SPECS[family].generates_images for family in step.settings.packs)
        work = self._generation_work(step, images, self._recipe.training(step.key.split("/")[1]).level)
        return replace(work, threads=1)

    def metrics(self, step: Step) -> Work:
        settings, images = step.settings.metrics, self._kept["t2i/captioned"].count
        level = self._recipe.training(step.key.split("/")[1]).level
        held = min(settings.samples, images * step.settings.held_out)
        seen = held if held >= LEAST_IMAGES else min(settings.samples, images)
        searched = min(images, max(settings.searched, settings.samples))
        judged = {
            ENCODER: 4 * held + seen + searched,
            TEXT_ENCODER: 3 * held + seen,
            FID: 4 * held + 2 * seen,
        }
        work = self._generation_work(step, held + seen, level)
        passes = [*work.passes, (held, self._encode(level)), (held, self._decode(level))]
        passes += [
            (judged[setting], self._judge(setting, size or 224))
            for setting, (_, size) in step.settings.judges.items()
        ]
        note = "assumed: judges as large as the default ones"
        return replace(
            work, records=searched + held, passes=tuple(passes), threads=settings.threads, note=note
        )

    def benchmark(self, step: Step) -> Work:
        _, stage, name = step.key.split("/")
        settings = self._recipe.benchmarks[name]
        assert not isinstance(settings, LmmsEval)
        suite = load_suite(settings.kind)
        prompts = min(
            suite.prompts or _SCENE_TAGS * _SCENE_PROMPTS, _SCENE_TAGS * (settings.limit or math.inf)
        )
        note = "" if settings.kind == "scenes" else "not included: its scorer"
        if isinstance(settings, PluginBenchmark) and settings.prompts:
            prompts = min(len(settings.prompts), settings.limit or math.inf)
        elif isinstance(settings, EditCanvas) and settings.make:
            prompts = min(settings.make.size, len(CATEGORIES) * (settings.limit or math.inf))
        elif isinstance(settings, PluginBenchmark | EditCanvas):
            note = f"assumed: {prompts:,.0f} prompts; {note}"
        work = self._generation_work(
            step, prompts * (settings.samples or suite.samples), self._recipe.training(stage).level
        )
        return replace(work, workers=prompts, note=note)

    def _judge(self, setting: str, side: int) -> Pass:
        if setting == FID:
            return _INCEPTION
        width, layers, patch = _JUDGE_SIZES[setting]
        return vision_transformer_pass(width, layers, max(1, side // patch) ** 2, self._runner)

    def _count_previews(self, levels: Iterable[str], images: float) -> list[tuple[float, Pass]]:
        """Return the passes that decode previews at each level. They count only for an autoencoder."""
        return [(images, self._decode(one)) for one in levels if self._tokenizer("joint").autoencoder]

    def _decode_small(self, level: str) -> Pass | None:
        """Return the pass of the recipe's small decoder, or None if it has none that can be read here."""
        name = self._recipe.tokenizer.small_decoder
        try:
            files = find_small_decoder(name, self._tokenizer("joint")) if name else None
        except UserError:  # The checks of the recipe's models report this.
            return None
        return small_decoder_pass(files, self._schedule(level)) if files else None

    def _generation_work(self, step: Step, pictures: float, level: str, decoder: Pass | None = None) -> Work:
        schedule = self._schedule(level)
        refines = getattr(step.settings, "refinement", None)
        decoding = self._refine(pictures, level) if refines else (pictures, decoder or self._decode(level))
        passes = [(pictures * DRAWING, self._pack("t2i", level, 1)), decoding]
        # `DRAWING` covers one forward call per scale. This is an upper bound, because a batch shares calls.
        if more_calls := sum(len(list_pass_cells(grid, self._config.passes)) - 1 for grid in schedule.grids):
            passes.append((pictures * more_calls, self._call))
        size = 1.5 * pictures * schedule.width * schedule.height  # The images are stored as PNG.
        return Work(
            step, records=pictures, tokens=pictures * schedule.tokens, bytes=size, passes=tuple(passes)
        )

    @cached_property
    def _call(self) -> Pass:
        return transformer_call(self._config)

    @cached_property
    def _config(self) -> TransformerConfig:
        return shapes_of(self._recipe)

    def _schedule(self, level: str) -> ScaleSchedule:
        return nearest(self._recipe.levels[level].schedules(), 1, 1)

    def _encode(self, level: str) -> Pass:
        return tokenizer_pass(self._tokenizer("joint"), self._schedule(level), "encode", runner=self._runner)

    def _decode(self, level: str) -> Pass:
        return tokenizer_pass(
            self._tokenizer("decoder"), self._schedule(level), "decode", runner=self._runner
        )

    def _pack_of(self, family: str, level: str, copies: int, in_bf16: bool = False) -> Pass:
        return transformer_step(self._config, self._document(family, level), copies, in_bf16)

    def _document(self, family: str, level: str) -> list[Part]:
        """Build a dummy document with a family's average text length and typical number of images."""
        captioned = self._kept.get(raw_asset("t2i"), Records(count=1))
        words = merged(self._documents.get(family, [captioned])).text_tokens
        schedule = self._schedule(level)
        pictures = self._pictures(family, level)
        is_interleaved = SPECS[family].target == "interleaved"
        drawn = pictures if is_interleaved else int(SPECS[family].generates_images)
        read = (
            pictures - 1
            if is_interleaved and self._recipe.model.read_again
            else READ.get(family, pictures - drawn)
        )
        codes = np.zeros(schedule.tokens, np.int64)
        return [
            TextPart([0] * max(1, round(words))),
            *[ImagePart(schedule, codes, codes, loss=False)] * read,
            *[ImagePart(schedule, codes, codes)] * drawn,
        ]

    def _pictures(self, family: str, level: str) -> int:
        """Return the typical number of images in a family's document at a level."""
        if SPECS[family].images is None:
            most = self._recipe.levels[level].max_frames
            return load_behaviour(family).count_images(dict(self._recipe.curation), most)
        return PICTURES.get(family, 1)

    def _length(self, family: str, level: str) -> int:
        return position_count(self._document(family, level), self._recipe.model.context_mode)

    def _epoch_tokens(self, name: str) -> float:
        """Estimate the number of training tokens in one epoch of a stage."""
        return sum(self._choose_tokens(name).values())

    def _count_pack_tokens(self, stage: Stage, weights: Mapping[str, float]) -> float:
        """Estimate the mean number of tokens in a stage's packs, if its portions have these weights."""
        used = {name: one for name, one in stage.portions.items() if weights.get(name)}
        documents = [self._document(str(one.family), str(one.level)) for one in used.values()]
        return estimate_pack_tokens(documents, [weights[name] for name in used], stage.packing, self._config)

    def _count_trainable(self, stage: Stage) -> dict[str, int]:
        """Estimate the tokens that are not held out, for each portion of a stage's mixture that has any."""
        packing, found = stage.packing, {}
        for name, tokens in self._count_available(stage).items():
            documents = merged(self._documents[str(stage.portions[name].family)]).count
            held_out = max(packing.held_out, min(0.5, packing.min_held_out / max(1, documents)))
            found[name] = round(tokens * (1 - held_out))
        return {name: tokens for name, tokens in found.items() if tokens}

    def _count_available(self, stage: Stage) -> dict[str, int]:
        """Estimate the number of tokens in each portion of a stage's mixture, without repeats."""
        return {
            name: round(
                merged(self._documents[str(one.family)]).count * self._length(str(one.family), str(one.level))
            )
            for name, one in stage.portions.items()
        }


def _training(
    step: Step, seen: float, passes: Iterable[tuple[float, Pass]], workers: int, threads: int
) -> Work:
    every = tuple(passes)
    size = BYTES_PER_WEIGHT * (every[0][1].stored or every[0][1].weights)
    return Work(step, seen, bytes=size, passes=every, workers=workers, threads=threads, is_training=True)
