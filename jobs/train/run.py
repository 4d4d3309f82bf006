"""The job that trains one stage of the transformer.

It reads the stage's packs, and writes the trained model, the per-step metrics and the loss charts. `run` is
the job's entry point, and `train` runs in each worker.
"""

from __future__ import annotations

import math
import zlib
from collections.abc import Callable, Generator, Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import torch
from safetensors.torch import save

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.hardware.gpu_setup import cpu_compiler_problem
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import (
    INPUTS,
    Manifest,
    Output,
    digest,
    input_hashes,
    read_manifest,
    read_table,
)
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.runtime.prefetch import load_ahead, spare_cores
from nextscale.jobs.common.runtime.units import release_idle_workers
from nextscale.jobs.common.training.checkpoints.manager import KEPT, Saved, best_step, read_resumed
from nextscale.jobs.common.training.checkpoints.merged_lora import FACTORS
from nextscale.jobs.common.training.checkpoints.tensor_shards import NamedTensor
from nextscale.jobs.common.training.divergence import LossCeiling
from nextscale.jobs.common.training.launching.out_of_memory import for_stage
from nextscale.jobs.common.training.launching.workers import run_loop
from nextscale.jobs.common.training.loop import (
    Task,
    is_saved,
    learning_rate,
    shared_checkpoints,
    sharing_task,
    train_to_end,
)
from nextscale.jobs.common.training.optimizers.engine import original_linear, start_engine
from nextscale.jobs.common.training.optimizers.settings import OPTIMIZERS
from nextscale.jobs.common.training.precision import PADDED_TO as PADDED_TO
from nextscale.jobs.common.training.precision import choose_training_dtype
from nextscale.jobs.common.training.precision import how_to_compute as how_to_compute
from nextscale.jobs.common.training.process_group import Ending, PastMetrics, SharedError, World
from nextscale.jobs.common.training.reporting.publish import (
    METRICS,
    Row,
    commit_training,
    finish_training,
    is_trained,
    to_rows,
)
from nextscale.jobs.common.training.reporting.run_files import (
    SCALE_METRIC,
    measurements,
    name_of,
    training_of,
)
from nextscale.jobs.compat.legacy_trainings import continues_first_release
from nextscale.jobs.train.base_model import base_of
from nextscale.jobs.train.held_out.by_document import MOST_HELD_OUT as MOST_HELD_OUT
from nextscale.jobs.train.held_out.by_document import DocumentLoss, publish_document_losses
from nextscale.jobs.train.held_out.by_family import Source
from nextscale.jobs.train.held_out.prose import ProseWatch, is_prose_measured
from nextscale.jobs.train.held_out.prose_record import PROSE_METRIC
from nextscale.jobs.train.held_out.watch import HeldOutWatch
from nextscale.jobs.train.loader import Batch, PackLoader, PackOrder, Slot
from nextscale.jobs.train.modality_losses import by_modality
from nextscale.jobs.train.pack_shuffle import POSITIONS, find_first_position
from nextscale.jobs.train.readings import size_stage
from nextscale.jobs.train.sample_schedule import TrainingSamples
from nextscale.jobs.train.settings import (
    _ALL_PACKS,
    _LOSSY_FROM,
    BEST,
    HOW_IT_RUNS,
    IN_PACKS,
    SCHEDULE,
    Stage,
    TrainSettings,
)
from nextscale.jobs.train.start import first_checkpoint, start_model
from nextscale.jobs.train.step_metrics import average_losses, list_document_losses
from nextscale.model.hub import PIN
from nextscale.model.transformer.loss import LossReport
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.experts import load_figures
from nextscale.model.transformer.network.lora import SCALE, is_lora

MOST_NAMED = 5
"""The maximum number of packs that a divergence error lists, since a step can have thousands."""

PEAK_TFLOPS = {"A100": 312, "H100": 989, "H200": 989, "B200": 2250}
"""The peak dense bf16 TFLOPS of known GPUs, keyed by a substring of the GPU's name."""

LONG_PACKS = 500
"""A training that reads at least this many packs first ends the idle Ray workers, to free their memory."""

MAX_DIVIDED_PARAMETERS = 20_000_000
"""The size of the largest model whose packs are divided among threads, each of which has its own gradients.

The operations of a larger model are long enough for threads to share.
"""


def run(
    spec: JobSpec[TrainSettings],
    report: Reporter,
    sampler: Callable[[NextScaleTransformer], dict[str, bytes]] | None = None,
) -> Manifest:
    """Train one stage of the transformer, and return the manifest of the output.

    A killed run resumes from its last checkpoint, and ends with the same weights. `sampler` is called with
    the model, and returns sample images as PNG bytes keyed by prompt. The calls follow `SampleSchedule`, and
    also precede each checkpoint unless the settings' `previews` turn that off.

    Raises:
        UserError: there are no packs, a compiler is missing, memory runs out, or the training diverges.
    """
    name, model = spec.settings.stage_name, spec.settings.model
    if not is_trained(Output(spec.output)):
        folders = spec.inputs[f"packs/{name}"]
        packs = len(PackReader(folders))
        if not packs:
            fix = "Add data, or raise packing.max_tokens"
            raise UserError("there are no packs to train on", f"training of {name!r}", fix)
        if spec.settings.stage.compile and not spec.resources.gpus and (problem := cpu_compiler_problem()):
            raise UserError(problem.what, f"stages.{name}.compile", f"{problem.fix}, or set it to false")
        stage = size_stage(spec.settings.stage, read_manifest(folders[0]).metadata | {"packs": packs})
        settings = spec.settings.model_copy(update={"stage": stage})
        left_out = {"stage": HOW_IT_RUNS | IN_PACKS | SCHEDULE, "needed": True, "previews": True}
        task = sharing_task(
            spec.model_copy(update={"settings": settings}), as_compared(spec.settings, left_out)
        )
        # Up to release 0.4.0, trainings read views in another order. Their checkpoints keep that order.
        origins = (task.origin, *task.earlier_origins)
        task = replace(task, origin=digest([task.origin, "spread views"]), earlier_origins=origins)
        if first := _find_first_position(task, packs):
            task = replace(task, origin=digest([task.origin, first]), earlier_origins=())
        if packs < (busy := min(stage.workers, stage.packs_per_step)):
            report.log(
                f"warning: the data fills fewer packs ({packs}) than there are workers ({busy}), so every "
                f"step repeats documents. Add data, or lower workers and packs_per_step of stages.{name}"
            )
        # Ray Train starts its own processes, whose memory would add to that of the idle workers.
        if stage.workers > 1 or stage.steps * stage.packs_per_step >= LONG_PACKS:
            release_idle_workers()
        advice = partial(for_stage, name, stage)
        run_loop(
            train,
            replace(task, sampler=sampler),
            stage.workers,
            spec.resources,
            spec.output,
            report,
            stage.min_workers,
            less_memory=advice,
        )
    tokens = read_table(storage.join(spec.output, METRICS), ["tokens"])["tokens"]
    return commit_training(
        spec,
        report,
        f"Loss of stage {name}",
        "nats per token",
        tokens_seen=int(sum(tokens.to_pylist())),
        text_tokenizer=model.text_tokenizer.partition(PIN)[0],
        preset=model.preset,
        pretrained=model.pretrained and model.pretrained.partition(PIN)[0],
        **{INPUTS: input_hashes(spec.inputs)},
    )


def train(world: World, task: Task[TrainSettings]) -> Ending:
    """Train a stage in one worker, from the newest checkpoint to the last step.

    At the end, rank 0 publishes the model and a receipt.

    Returns:
        The same `Ending` on every rank. It is an error if the initial model is incompatible with the recipe,
        or if the training diverges.
    """
    stage = task.settings.stage
    with original_linear(), computing_on(stage.threads):
        try:
            trainer = _Trainer(world, task)
        except SharedError as error:  # no restart would help
            return error
        other_way = (
            "To train it longer instead: nextscale continue --model {model} --steps N. To start from its "
            f"weights: --set stages.{task.settings.stage_name}.start_from={{model}}"
        )
        return train_to_end(
            world,
            trainer,
            stage.steps,
            stage.checkpoint_every,
            trainer.ceiling,
            other_way,
            stage.resumed_steps,
            f"stages.{task.settings.stage_name}.gpu_precision",
        )


class _Trainer:
    """The `Trainer` of a transformer stage, which holds one process's model, engine and data loaders."""

    def __init__(self, world: World, task: Task[TrainSettings]) -> None:
        stage = task.settings.stage
        self._world, self._task, self._stage = world, task, stage
        first = first_checkpoint(task, world)
        self.model = start_model(task, first, world, everywhere=False)
        parameters = sum(p.numel() for p in self.model.parameters())
        if lora := stage.lora:
            # Each stage gets its own seed. With the same initial factors, successive stages would learn in
            # the same subspace.
            seed = zlib.crc32(f"{task.seed}/{task.settings.stage_name}".encode())
            self.model.add_lora(lora.rank, lora.alpha or lora.rank, lora.targets, seed)
        self.model.model.set_compilation(stage.compile or world.device.type == "cuda")
        moments = {f"{name}/exp_avg" for name, p in self.model.named_parameters() if p.requires_grad}
        self._first = first if first and moments <= first.tensors.keys() else None
        reader = PackReader(task.inputs[f"packs/{task.settings.stage_name}"])
        permuted = continues_first_release(task)
        position = _find_first_position(task, len(reader))
        self._order = PackOrder(
            len(reader), stage.packs_per_step, world.size, task.seed, permuted, stage.resumed_steps, position
        )
        self.checkpoints = shared_checkpoints(
            task, world, partial(learning_rate_of, stage), task.settings.keeps
        )
        self._resumed = self._load_checkpoint()
        dtype = choose_training_dtype(world, self._resumed, stage.gpu_precision, stage.cpu_precision)
        _, multiple = how_to_compute(world.device)
        config, dropout, reweight = self.model.config, stage.caption_dropout, stage.scale_reweight
        self._loader = PackLoader(reader, task.seed, config, dropout, reweight, multiple, self._count_parts())
        self._sizes = {  # counted before the engine shards the parameters
            "parameters": parameters,
            "trained_parameters": sum(p.numel() for p in self.model.parameters() if p.requires_grad),
        }
        alone = world.size == 1 and world.device.type == "cpu"
        zero_stage = None if alone or not OPTIMIZERS[stage.optimizer].max_zero_stage else stage.zero_stage
        new_rate, embedding_rate = (
            rate / stage.learning_rate if stage.learning_rate and rate is not None else 1.0
            for rate in (stage.new_learning_rate, stage.embedding_learning_rate)
        )
        self._engine = start_engine(
            self.model,
            world,
            zero_stage,
            stage.weight_decay,
            self._order.share,
            dtype,
            new_rate,
            bool(stage.offload_optimizer),
            decay_embeddings=stage.decay_embeddings,
            embedding_rate=embedding_rate,
            optimizer=stage.optimizer,
            threads=self._loader.max_batches_per_pack,
        )
        held_out = PackReader(task.inputs[f"packs/{task.settings.stage_name}"], held_out=True)
        self._held_out: list[Slot] = []
        if count := min(len(held_out), MOST_HELD_OUT):
            self._held_out = PackOrder(len(held_out), count, world.size, task.seed).slots(0, world.rank)
        self._held_out_loader = replace(
            self._loader, reader=held_out, caption_dropout=0.0, max_batches_per_pack=1, keeps_documents=True
        )
        self.ceiling = LossCeiling(config.text_vocabulary + config.codebook_size)
        self._rows: list[Row] = []
        self._watch = HeldOutWatch(task.output, world.log)
        self._prose: ProseWatch | None = None
        if is_prose_measured(task.settings.model, stage.start_from, task.inputs):
            text = task.settings.model.text_tokenizer
            self._prose = ProseWatch(self._engine.measure, config, text, task.inputs, multiple)
        self._samples: TrainingSamples | None = None
        if task.sampler and world.rank == 0:
            at_checkpoints = task.settings.previews is None or task.settings.previews.at_checkpoints
            self._samples = TrainingSamples(
                task.sampler, world, task.output, stage.steps, at_checkpoints, has_weights=zero_stage != 3
            )

    def _count_parts(self) -> int:
        """Return the maximum number of parts of a pack, each for one thread. With 1, packs stay whole."""
        stage, config = self._stage, self.model.config
        is_alone = self._world.size == 1 and self._world.device.type == "cpu"
        # Experts are balanced over a whole pack. GRPO's adapter and the compiler have state that threads
        # would share.
        is_plain = not (config.experts or config.prefix_rank or stage.compile)
        is_small = sum(p.numel() for p in self.model.parameters()) <= MAX_DIVIDED_PARAMETERS
        return (
            stage.threads if self._task.inference.fast_kernels and is_alone and is_plain and is_small else 1
        )

    def _load_checkpoint(self) -> Saved | None:
        """Open the newest checkpoint of this training, or else the checkpoint that `resume_from` names."""
        saved = self.checkpoints.load_newest(self._stage.steps, self.model.config)
        if saved is None and (resumed := self._stage.locate_resumed_run(self._task.output)):
            saved = read_resumed(resumed, self._stage.resumed_steps, self._world, self.model.config)
            key = f"stages.{self._task.settings.stage_name}.resume_from"
            self._world.log(
                f"continuing from step {self._stage.resumed_steps} of {name_of(resumed)}, on the current "
                f"data. To train from step 1: nextscale run --set {key}=null"
            )
        return saved

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint, and return the metrics so far (empty for a fresh start).

        A stage that starts from another stage's checkpoint also takes over its optimizer state, provided that
        the checkpoint has state for all trainable weights.
        """
        saved, self._resumed = self._resumed, None
        if self.checkpoints.has_earlier_history:
            self._loader = replace(self._loader, spreads_views=False)
        before, rows = (to_rows(one.metrics) if one else [] for one in (self._first, saved))
        if found := saved or self._first:
            # The optimizer's step count excludes skipped steps.
            updates = sum("skipped" not in row for row in before + rows)
            self._engine.restore(found.tensors, updates)
        if self._world.rank == 0 and (earlier := before or _read_earlier_metrics(self._stage.start_from)):
            self._world.show(PastMetrics([row | {"step": row["step"] - len(earlier)} for row in earlier]))
        self._rows = rows  # the loop appends to this list
        if self._held_out:
            self._start_watch(len(rows))
        return rows

    def _start_watch(self, done: int) -> None:
        """Restore the held-out losses of the loaded checkpoint, or else measure the current weights."""
        run, is_first = self.checkpoints.loaded_run, self._world.rank == 0
        is_resumed = self._world.from_first(bool(is_first and run and self._watch.resume(run, done)))
        if not is_resumed and done < self._stage.steps:
            with torch.random.fork_rng(devices=[]):
                found, losses = self._measure_held_out()
            run = run or self._stage.locate_resumed_run(self._task.output)
            source = self._world.on_first(
                lambda: Source.of_training(run, [done]) if run else _find_start(self._task)
            )
            if is_first and not self._has_overflowed(found["loss"], "held-out documents"):
                self._watch.observe(done, source, losses)
        self.checkpoints.protected = self._watch.best_steps

    def load(self, steps: range) -> Generator[list[Batch], None, None]:
        """Yield this process's batches for each step.

        Batches are prepared in background processes only on GPUs, where loading could be the bottleneck.
        """
        workers = spare_cores() if self._world.device.type == "cuda" else 0
        slots = (self._order.slots(step, self._world.rank) for step in steps)
        return load_ahead(self._loader.batches, slots, workers)

    def step(self, step: int, data: list[Batch], most_norm: float) -> Row:
        """Run one training step. Then generate samples if due, and the held-out loss before a checkpoint."""
        stage, rate = self._stage, learning_rate_of(self._stage, step)
        packed = [batch.packed for batch in data]
        weights = torch.stack([batch.weights_T.sum(dtype=torch.float64) for batch in packed]).sum()
        total_weight = float(self._world.sum(weights))
        # At a learning rate of 0, a negative limit skips every update. Even a zero update would turn -0 into
        # 0.
        limit = most_norm if stage.learning_rate else -1.0
        scale = {SCALE_METRIC: self._engine.loss_scale.scale} if self._engine.loss_scale else {}
        reports, norm = self._engine.update(packed, total_weight, rate, limit)
        row = {"step": step + 1, "weight": total_weight, "learning_rate": rate, "gradient_norm": norm} | scale
        row |= average_losses(self._world, data, reports, self.model.config.max_scales)
        row |= self._expert_loads(reports)
        is_checkpoint = is_saved(step, stage.steps, stage.checkpoint_every, self.checkpoints)
        if self._samples:
            self._samples.after_step(step + 1, self.model, is_checkpoint)
        if is_checkpoint and self._held_out:
            # The watch names an earlier checkpoint, which every process must have finished writing.
            self.checkpoints.wait()
            row |= self._judge_checkpoint(step + 1)
        if is_checkpoint and self._prose and not self._has_overflowed(loss := self._prose.measure(), "prose"):
            row[PROSE_METRIC] = loss
            warning = self._prose.find_warning(row[PROSE_METRIC], f"stages.{self._task.settings.stage_name}")
            if warning and self._world.rank == 0:
                self._world.log(warning)
        return row

    def _judge_checkpoint(self, step: int) -> Row:
        """Measure and record the held-out losses after `step` steps, and return them as metrics."""
        found, losses = self._measure_held_out()
        if self._has_overflowed(found["loss"], "held-out documents"):
            return {}
        if self._world.rank == 0:
            self._record_held_out(step, losses)
        by_kind = {f"held_out/{kind}": loss for kind, loss in by_modality(found).items()}
        return {"loss/held_out": found["loss"]} | by_kind

    def _has_overflowed(self, loss: float, data: str) -> bool:
        """Return whether a measured loss overflowed in fp16, and warn if so. NaN could rank as best."""
        if math.isfinite(loss) or not self._engine.loss_scale:
            return False
        key = f"stages.{self._task.settings.stage_name}.gpu_precision"
        self._world.log(f"warning: the loss on {data} overflows float16. To measure it: --set {key}=fp32")
        return True

    def _measure_held_out(self) -> tuple[Row, list[tuple[str, DocumentLoss]]]:
        """Return the mean held-out losses, and each document's family and losses, over all processes."""
        batches = self._held_out_loader.batches(self._held_out)
        reports = self._engine.measure([batch.packed for batch in batches])
        own = list_document_losses(batches, reports)
        means = average_losses(self._world, batches, reports, self.model.config.max_scales)
        return means, [pair for some in self._world.gather(own) for pair in some]

    def _record_held_out(self, step: int, losses: Sequence[tuple[str, DocumentLoss]]) -> None:
        """Store and watch the held-out losses of a checkpoint. A full disk does not end the training."""
        try:
            publish_document_losses(self._task.output, step, [one for _, one in losses])
        except Exception as error:
            self._world.log(f"the held-out losses by document were not stored ({error}); training continues")
        self._watch.observe(step, Source.of_training(self._task.output, [step]), losses)
        self.checkpoints.protected = self._watch.best_steps

    def _expert_loads(self, reports: Sequence[LossReport]) -> Row:
        """Return the experts' load-balance metrics over all processes, if any, ignoring spare batches."""
        loads = [one.loads_LX * (one.weight_sum > 0) for one in reports if one.loads_LX is not None]
        return load_figures(self._world.sum(torch.stack(loads).sum(0))) if loads else {}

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
        good = f". The last good checkpoint is {name_of(self._task.output)}@{kept[0]}" if kept else ""
        change = f"{{{kept[0] if kept else 1}: {{learning_rate: {peak_of(self._stage, step) / 2:g}}}}}"
        return UserError(
            f"{what} at step {step + 1}, packs {named}{others}",
            f"training of {self._task.settings.stage_name!r}",
            f"Resume with a lower rate: stages.{self._task.settings.stage_name}.changes: {change}{good}",
        )

    def publish(self, rows: list[Row]) -> None:
        """Write the model and the metrics, and then the receipt that marks them as complete."""
        packs = self._order.packs
        seen = min(packs, (self._stage.steps - self._stage.resumed_steps) * self._stage.packs_per_step)
        rejected = {"not_reached": packs - seen} if seen < packs else {}
        prose = self._prose.summarise() if self._prose else {}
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
                if self._sizes["trained_parameters"] > _LOSSY_FROM:
                    marks[_ALL_PACKS] = True
                if self._stage.readings:
                    first, end = self._order.first_position, self._order.find_position(self._stage.steps)
                    marks[POSITIONS] = {"packs": packs, "first": first, "end": end}
                finish_training(output, folder, rows, counts, self._sizes | marks | prose, others)
        self._world.barrier()


def peak_of(stage: Stage, step: int) -> float:
    """Return the peak learning rate in effect at a step (counted from 0), before warm-up and decay."""
    begun = [number for number in stage.changes if number <= step]
    return stage.changes[max(begun)].learning_rate if begun else stage.learning_rate


def learning_rate_of(stage: Stage, step: int) -> float:
    """Return a stage's learning rate at a step (counted from 0), including warm-up, decay and restarts."""
    peak, final, cycle = peak_of(stage, step), stage.final_learning_rate, stage.cycle(step)
    warmup = min(stage.warmup_steps, len(cycle) // 2) if cycle.start else stage.warmup_steps
    return learning_rate(step - cycle.start, len(cycle), peak, warmup, final, stage.decay)


def _find_first_position(task: Task[TrainSettings], packs: int) -> int:
    """Return the number of positions in the order of packs that a stage leaves to its earlier stages."""
    stage = task.settings.stage
    earlier = [folders[0] for key, folders in task.inputs.items() if key.startswith("training/")]
    if not (stage.readings and earlier) or stage.resume_from:
        return 0
    return find_first_position(packs, read_manifest(earlier[0]).metadata)


def _find_start(task: Task[TrainSettings]) -> Source:
    """Identify the earlier training or the base model whose weights a stage starts from."""
    settings = task.settings
    for key, folders in task.inputs.items():
        if key.startswith("training/"):
            _, steps = settings.stage.starts_from([key.removeprefix("training/")]) or ("", ())
            return Source.of_training(folders[0], [best_step(folders[0])] if steps == (BEST,) else steps)
    run, steps = training_of(settings.stage.start_from)
    if run and (source := Source.of_training(run, steps)).locate(task.output) == run:
        return source
    base = base_of(settings.stage_name, settings.stage.start_from, settings.model)
    return Source(base=base.name if base and base.export else None)


def _read_earlier_metrics(start_from: str | None) -> list[Row]:
    """Return the per-step metrics of the training that produced `start_from`, if it is in a home."""
    run, steps = training_of(start_from)
    table = measurements(run) if run else None
    return to_rows(table)[: max(steps, default=None)] if table else []
