"""Put a stage's model, data and optimizer together, and define its training step (paper 3.2)."""

from __future__ import annotations

import zlib
from collections.abc import Generator, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from safetensors.torch import save

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import (
    Output,
    read_manifest,
)
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.runtime.prefetch import load_ahead, spare_cores
from nextscale.jobs.common.training.checkpoints.merged_lora import FACTORS
from nextscale.jobs.common.training.checkpoints.reading import Saved, read_resumed
from nextscale.jobs.common.training.checkpoints.tensor_shards import NamedTensor
from nextscale.jobs.common.training.checkpoints.writing import KEPT
from nextscale.jobs.common.training.divergence import LossCeiling
from nextscale.jobs.common.training.loop import (
    Task,
    is_saved,
    learning_rate,
    shared_checkpoints,
)
from nextscale.jobs.common.training.optimizers.engine import Engine, start_engine
from nextscale.jobs.common.training.optimizers.groups import MOMENTS
from nextscale.jobs.common.training.optimizers.settings import OPTIMIZERS
from nextscale.jobs.common.training.precision import choose_training_dtype, how_to_compute
from nextscale.jobs.common.training.process_group import PastMetrics, World
from nextscale.jobs.common.training.reporting.publish import (
    Row,
    finish_training,
    to_rows,
)
from nextscale.jobs.common.training.reporting.run_files import (
    SCALE_METRIC,
    measurements,
    name_of,
    training_of,
)
from nextscale.jobs.train.distillation import Teacher
from nextscale.jobs.train.held_out.evaluator import HeldOutEvaluator
from nextscale.jobs.train.loader import Batch, PackLoader, PackOrder
from nextscale.jobs.train.pack_shuffle import POSITIONS, find_first_position
from nextscale.jobs.train.sample_schedule import TrainingSamples
from nextscale.jobs.train.settings import (
    Stage,
    TrainSettings,
)
from nextscale.jobs.train.start import continues_first_format, first_checkpoint, match_checkpoint, start_model
from nextscale.jobs.train.step_metrics import (
    average_losses,
    measure_expert_loads,
)
from nextscale.model.exports.text_loading import load_text
from nextscale.model.text import list_marker_ids
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.kernels import is_compiler_on
from nextscale.model.transformer.network.lora import SCALE, is_lora
from nextscale.model.transformer.network.token_rows import locate_row

_WARMUP_STEPS = 20

COMPILING = (
    "the first step waits for torch's compiler; later stages and runs reuse the kernels that it caches"
)

MOST_NAMED = 5
"""The maximum number of packs that a divergence error lists, since a step can have thousands."""

PEAK_TFLOPS = {"A100": 312, "H100": 989, "H200": 989, "B200": 2250}
"""The peak dense bf16 TFLOPS of known GPUs, keyed by a substring of the GPU's name."""

MAX_DIVIDED_PARAMETERS = 20_000_000
"""The size of the largest model whose packs are divided among threads, each of which has its own gradients.

The operations of a larger model are long enough for threads to share.
"""


class StageTrainer:
    """The `Trainer` of a transformer stage, which holds one process's model, data and optimizer."""

    def __init__(self, world: World, task: Task[TrainSettings]) -> None:
        stage = task.settings.stage
        self._world, self._task, self._stage = world, task, stage

        # The model starts from an earlier stage, a base model, a language model or random weights.
        start = first_checkpoint(task, world)
        self.model, self._sizes = _build_model(task, start, world)
        # A checkpoint lacks the rows of the chat markers if its training did not train them separately.
        self._initial_rows = world.on_first(partial(_copy_initial_rows, self.model))
        self._start = start if start and _has_optimizer_state(start, self.model) else None

        # The data of a step depends only on the seed and the step number.
        self._order, self._loader = _open_packs(task, world, self.model)

        # The engine holds the optimizer. A checkpoint to resume from can decide its precision.
        rate = partial(learning_rate_of, stage)
        self.checkpoints = shared_checkpoints(task, world, rate, task.settings.keeps)
        self._resumed = self._load_checkpoint()
        if self._resumed:
            match_checkpoint(self.model, self._resumed)
        dtype = choose_training_dtype(world, self._resumed, stage.gpu_precision, stage.cpu_precision)
        self._engine = self._start_engine(dtype)
        weight, trained = task.settings.distillation, self.model.lm_head.trained_ids
        self._teacher = Teacher(task.settings.model, weight, world.device, dtype, trained) if weight else None

        if self.model.model.pieces and is_compiler_on():
            world.log(COMPILING)

        # These watch the training, and never change the weights.
        self.ceiling = LossCeiling(self.model.config.text_vocabulary + self.model.config.codebook_size)
        self._held_out = HeldOutEvaluator(world, task, self._engine, self._loader, self.checkpoints)
        self._samples = _schedule_samples(task, world)
        self._rows: list[Row] = []

    def step(self, step: int, data: list[Batch], most_norm: float) -> Row:
        """Run one training step. Then generate samples if due, and the held-out loss before a checkpoint."""
        stage, rate = self._stage, learning_rate_of(self._stage, step)
        packed = self._teacher.annotate(data) if self._teacher else [batch.packed for batch in data]
        weights = torch.stack([batch.weights_T.sum(dtype=torch.float64) for batch in packed]).sum()
        total_weight = float(self._world.sum(weights))
        # At a learning rate of 0, a negative limit skips every update. A zero update would turn -0 into 0.
        limit = most_norm if stage.learning_rate else -1.0
        scale = {SCALE_METRIC: self._engine.loss_scale.scale} if self._engine.loss_scale else {}
        # The engine computes the model's `pack_loss` of each batch, and then updates the weights.
        reports, norm = self._engine.update(packed, total_weight, rate, limit)
        row = {"step": step + 1, "weight": total_weight, "learning_rate": rate, "gradient_norm": norm} | scale
        row |= average_losses(self._world, data, reports, self.model.config.max_scales)
        row |= measure_expert_loads(self._world, reports)
        is_checkpoint = is_saved(step, stage.steps, stage.checkpoint_every, self.checkpoints)
        if self._samples:
            self._samples.after_step(step + 1, self.model, is_checkpoint)
        if is_checkpoint:
            row |= self._held_out.evaluate(step + 1)
        return row

    def load(self, steps: range) -> Generator[list[Batch]]:
        """Yield this process's batches for each step.

        Batches are prepared in background processes only on GPUs, where loading could be the bottleneck.
        """
        workers = spare_cores() if self._world.device.type == "cuda" else 0
        slots = (self._order.slots(step, self._world.rank) for step in steps)
        return load_ahead(self._loader.batches, slots, workers)

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint, and return the metrics so far (empty for a fresh start).

        A stage that starts from another stage's checkpoint also takes over its optimizer state, provided that
        the checkpoint has state for all trainable weights.
        """
        saved, self._resumed = self._resumed, None
        earlier = self.checkpoints.earlier_history
        if earlier is not None and self._task.earlier_origins[earlier] in self._task.consecutive_origins:
            self._loader = replace(self._loader, spreads_views=False)
        before, rows = (to_rows(one.metrics) if one else [] for one in (self._start, saved))
        if found := saved or self._start:
            # The optimizer's step count excludes skipped steps.
            updates = sum("skipped" not in row for row in before + rows)
            self._engine.restore(_add_defaults(found.tensors, self._initial_rows), updates)
        if self._world.rank == 0 and (past := before or _read_earlier_metrics(self._stage.start_from)):
            self._world.show(PastMetrics([row | {"step": row["step"] - len(past)} for row in past]))
        self._rows = rows  # the loop appends to this list
        self._held_out.resume(len(rows))
        return rows

    def speed(self, row: Row, seconds: float) -> Row:
        """Return a step's tokens per second and, on known GPUs, its model FLOPs utilisation (MFU)."""
        found = {"tokens_per_second": row["tokens"] / seconds}
        if self._world.device.type == "cuda":
            name = torch.cuda.get_device_name(self._world.device)
            peak = next((tflops for known, tflops in PEAK_TFLOPS.items() if known in name), None)
            if peak:
                found["mfu"] = row["flops"] / seconds / (peak * 1e12 * self._world.size)
        return found

    def tensors(self) -> Iterator[NamedTensor]:
        """Yield the tensors to checkpoint: trainable weights, their optimizer state, and any LoRA scale."""
        yield from self._engine.local_tensors()
        if self._stage.lora:
            yield SCALE, torch.tensor(self.model.lora_scale)

    def diverged(self, step: int, what: str) -> UserError:
        """Build the divergence error, which lists the step's packs and suggests a lower learning rate."""
        ranks = range(self._world.size)
        packs = sorted({slot.pack for rank in ranks for slot in self._order.slots(step, rank)})
        named = ", ".join(map(str, packs[:MOST_NAMED]))
        others = f" and {len(packs) - MOST_NAMED} others" if len(packs) > MOST_NAMED else ""
        # Training will resume from the last checkpoint before the suggested change. Prefer the older
        # checkpoint, because the newest may already have diverged.
        kept = self._world.from_first(self.checkpoints.steps()[-KEPT:] if self._world.rank == 0 else [])
        own, resumed = self._rows[self._stage.resumed_steps :], self._stage.resumed_steps
        kept = [
            one for one in kept if one < len(self._rows) and not self.ceiling.is_above(own, one - resumed)
        ]
        name, rate = self._task.settings.stage_name, f"{peak_of(self._stage, step) / 2:g}"
        fix = f"Launch it again with a lower learning rate, such as stages.{name}.learning_rate: {rate}"
        if kept:
            fix += (
                f". Or resume with a lower rate: stages.{name}.changes: "
                f"{{{kept[0]}: {{learning_rate: {rate}}}}}"
                f". The last good checkpoint is {name_of(self._task.output)}@{kept[0]}"
            )
        return UserError(f"{what} at step {step + 1}, packs {named}{others}", f"training of {name!r}", fix)

    def publish(self, rows: list[Row]) -> None:
        """Write the model and the metrics, and then the receipt that marks them as complete."""
        packs = self._order.packs
        seen = min(packs, (self._stage.steps - self._stage.resumed_steps) * self._stage.packs_per_step)
        rejected = {"not_reached": packs - seen} if seen < packs else {}
        prose = self._held_out.prose.summarise() if self._held_out.prose else {}
        factors = {}
        if self._stage.lora:
            factors = {name: one.detach().cpu() for name, one in self._engine.tensors() if is_lora(name)}
            factors[SCALE] = torch.tensor(self.model.lora_scale)
        with storage.temporary_folder(self._task.output) as folder:
            self._engine.save_model(folder)
            if self._world.rank == 0:
                output, counts = Output(self._task.output), Counts(total=packs, kept=seen, rejected=rejected)
                others = [output.publish(FACTORS, save(factors))] if factors else []
                marks: dict[str, Any] = {}
                if self._stage.readings:
                    first, end = self._order.first_position, self._order.find_position(self._stage.steps)
                    marks[POSITIONS] = {"packs": packs, "first": first, "end": end}
                finish_training(output, folder, rows, counts, self._sizes | marks | prose, others)
        self._world.barrier()

    def _load_checkpoint(self) -> Saved | None:
        """Open the newest checkpoint of this training, or else the checkpoint that `resume_from` names."""
        saved = self.checkpoints.load_newest(self._stage.steps, self.model.config)
        if saved is None and (resumed := self._stage.locate_resumed_run(self._task.output)):
            saved = read_resumed(resumed, self._stage.resumed_steps, self._world, self.model.config)
            key = f"stages.{self._task.settings.stage_name}.resume_from"
            self._world.on_first(partial(_require_same_freezing, saved, self.model, key))
            self._world.log(
                f"continuing from step {self._stage.resumed_steps} of {name_of(resumed)}, on the current "
                f"data. To train from step 1: nextscale run --set {key}=null"
            )
        return saved

    def _start_engine(self, dtype: torch.dtype) -> Engine:
        stage = self._stage
        new_rate, embedding_rate = (
            rate / stage.learning_rate if stage.learning_rate and rate is not None else 1.0
            for rate in (stage.new_learning_rate, stage.embedding_learning_rate)
        )
        return start_engine(
            self.model,
            self._world,
            _choose_zero_stage(stage, self._world),
            stage.weight_decay,
            self._order.share,
            dtype,
            new_rate,
            bool(stage.offload_optimizer),
            decay_embeddings=stage.decay_embeddings,
            embedding_rate=embedding_rate,
            optimizer=stage.optimizer,
            threads=self._loader.max_batches_per_pack,
            max_pack=stage.packing.max_tokens,
        )


def peak_of(stage: Stage, step: int) -> float:
    """Return the peak learning rate in effect at a step (counted from 0), before warm-up and decay."""
    begun = [number for number in stage.changes if number <= step]
    return stage.changes[max(begun)].learning_rate if begun else stage.learning_rate


def learning_rate_of(stage: Stage, step: int) -> float:
    """Return a stage's learning rate at a step (counted from 0), including warm-up, decay and restarts."""
    peak, final, cycle = peak_of(stage, step), stage.final_learning_rate, stage.cycle(step)
    warmup = _WARMUP_STEPS if stage.warmup_steps is None else stage.warmup_steps
    if cycle.start or stage.warmup_steps is None:
        warmup = min(warmup, len(cycle) // 2)
    return learning_rate(step - cycle.start, len(cycle), peak, warmup, final, stage.decay)


def find_stage_position(task: Task[TrainSettings], packs: int) -> int:
    """Return the position in the order of packs at which a stage begins. Only `readings` make it above 0."""
    stage = task.settings.stage
    earlier = [folders[0] for key, folders in task.inputs.items() if key.startswith("training/")]
    if not (stage.readings and earlier) or stage.resume_from:
        return 0
    return find_first_position(packs, read_manifest(earlier[0]).metadata)


def _build_model(
    task: Task[TrainSettings], start: Saved | None, world: World
) -> tuple[NextScaleTransformer, dict[str, int]]:
    """Return the stage's initial model, and its numbers of parameters before the engine shards them."""
    model, stage = start_model(task, start, world, everywhere=False), task.settings.stage
    parameters = sum(p.numel() for p in model.parameters())
    if lora := stage.lora:
        # With the same initial factors, successive stages would learn in the same subspace.
        seed = zlib.crc32(f"{task.seed}/{task.settings.stage_name}".encode())
        model.add_lora(lora.rank, lora.alpha or lora.rank, lora.targets, seed)
    if stage.dialogue and stage.trains_language_model:
        # A base model has never seen its chat markers. With frozen rows, it could not learn to end a turn.
        model.train_rows(list_marker_ids(load_text(task.settings.model.text_tokenizer)))
    model.model.set_compilation(stage.compile or world.device.type == "cuda")
    trained = sum(p.numel() for p in model.parameters() if p.requires_grad)
    return model, {"parameters": parameters, "trained_parameters": trained}


def _has_optimizer_state(saved: Saved, model: NextScaleTransformer) -> bool:
    # Every optimizer stores `exp_avg`, so that a training can go on with another optimizer.
    trained = (name for name, p in model.named_parameters() if p.requires_grad and not locate_row(name))
    return all(f"{name}/exp_avg" in saved.tensors for name in trained)


def _require_same_freezing(saved: Saved, model: NextScaleTransformer, key: str) -> None:
    """Refuse a checkpoint whose training differs from this stage in whether the text embeddings learn."""
    name, weight_VE = "model.embed_tokens.weight", model.model.embed_tokens.weight
    if name in saved.tensors:
        is_same = weight_VE.requires_grad or saved.tensors[name].equal(weight_VE)
    else:
        is_same = not weight_VE.requires_grad
    if not is_same:
        what = "the text embeddings are frozen in only one of this stage and the checkpoint's training"
        raise UserError(
            what, key, "Restore embedding_learning_rate, or set this to null to train from step 1"
        )


def _copy_initial_rows(model: NextScaleTransformer) -> dict[str, torch.Tensor]:
    """Return the rows of the chat markers, with an empty optimizer state, named as in checkpoints."""
    found = {}
    for name, row_E in model.named_parameters():
        if locate_row(name):
            found[name] = row_E.detach().clone()
            found |= {f"{name}/{moment}": torch.zeros_like(row_E) for moment in MOMENTS}
    return found


def _add_defaults(
    saved: Mapping[str, torch.Tensor], defaults: Mapping[str, torch.Tensor]
) -> Mapping[str, torch.Tensor]:
    """Return a checkpoint's tensors, still unread, together with the `defaults` that it lacks."""
    return LazyMapping([*saved, *defaults], lambda name: (saved if name in saved else defaults)[name])


def _open_packs(
    task: Task[TrainSettings], world: World, model: NextScaleTransformer
) -> tuple[PackOrder, PackLoader]:
    """Return the order in which the stage reads its packs, and the loader that turns a pack into batches."""
    stage, config = task.settings.stage, model.config
    reader = PackReader(task.inputs[f"packs/{task.settings.stage_name}"])
    permuted, position = continues_first_format(task), find_stage_position(task, len(reader))
    order = PackOrder(
        len(reader), stage.packs_per_step, world.size, task.seed, permuted, stage.resumed_steps, position
    )
    # Threads can each take a part of a pack. But experts are balanced over a whole pack, and GRPO's adapter
    # and the compiler have state that threads would share.
    is_plain = not (config.experts or config.prefix_rank or stage.compile)
    is_small = sum(p.numel() for p in model.parameters()) <= MAX_DIVIDED_PARAMETERS
    parts = (
        stage.threads if task.inference.fast_kernels and world.is_lone_cpu and is_plain and is_small else 1
    )
    dropout, reweight, (_, multiple) = (
        stage.caption_dropout,
        stage.scale_reweight,
        how_to_compute(world.device),
    )
    return order, PackLoader(reader, task.seed, config, dropout, reweight, multiple, parts)


def _choose_zero_stage(stage: Stage, world: World) -> int | None:
    """Return DeepSpeed's ZeRO stage, or None to train without DeepSpeed."""
    return None if world.is_lone_cpu or not OPTIMIZERS[stage.optimizer].max_zero_stage else stage.zero_stage


def _schedule_samples(task: Task[TrainSettings], world: World) -> TrainingSamples | None:
    if not task.sampler or world.rank:
        return None
    stage, previews = task.settings.stage, task.settings.previews
    at_checkpoints, has_weights = (
        not previews or previews.at_checkpoints,
        _choose_zero_stage(stage, world) != 3,
    )
    is_continued = any(key.startswith("training/") for key in task.inputs)
    is_new = not (is_continued or stage.start_from or task.settings.model.pretrained)
    return TrainingSamples(task.sampler, world, task.output, stage.steps, at_checkpoints, has_weights, is_new)


def _read_earlier_metrics(start_from: str | None) -> list[Row]:
    """Return the per-step metrics of the training that produced `start_from`, if it is in a home."""
    run, steps = training_of(start_from)
    table = measurements(run) if run else None
    return to_rows(table)[: max(steps, default=None)] if table else []
