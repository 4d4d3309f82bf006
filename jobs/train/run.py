"""The job that trains one stage of the transformer.

It reads the stage's packs, and writes the trained model, the per-step metrics and the loss charts. `run` is
the job's entry point, and `train` runs the `StageTrainer` of `trainer.py` in each worker.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.hardware.gpu_setup import cpu_compiler_problem
from nextscale.infra.job import JobSpec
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
from nextscale.jobs.common.runtime.units import release_idle_workers
from nextscale.jobs.common.training.launching.out_of_memory import (
    Shortage,
    advise_restart,
    advise_setting,
    more_memory,
)
from nextscale.jobs.common.training.launching.workers import run_loop
from nextscale.jobs.common.training.loop import (
    Task,
    ends_on_shared_error,
    sharing_task,
    train_to_end,
)
from nextscale.jobs.common.training.optimizers.engine import original_linear
from nextscale.jobs.common.training.optimizers.settings import OPTIMIZERS
from nextscale.jobs.common.training.process_group import Ending, World
from nextscale.jobs.common.training.reporting.publish import (
    METRICS,
    commit_training,
    is_trained,
)
from nextscale.jobs.train.readings import size_stage
from nextscale.jobs.train.settings import (
    HOW_IT_RUNS,
    IN_PACKS,
    SCHEDULE,
    Stage,
    TrainSettings,
)
from nextscale.jobs.train.trainer import StageTrainer, find_stage_position
from nextscale.model.hub import PIN
from nextscale.model.transformer.model import NextScaleTransformer

LONG_PACKS = 500
"""A training that reads at least this many packs first ends the idle Ray workers, to free their memory."""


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
        if (warmup := stage.warmup_steps or 0) > stage.steps and stage.learning_rate:
            what = f"the warm-up of {warmup:,} steps outlasts the stage"
            rate = f"its learning rate reaches only {stage.steps / warmup:.0%} of the peak"
            report.log(f"warning: {what}, so {rate}. Lower stages.{name}.warmup_steps")
        settings = spec.settings.model_copy(update={"stage": stage})
        left_out = {"stage": HOW_IT_RUNS | IN_PACKS | SCHEDULE, "needed": True, "previews": True}
        task = sharing_task(
            spec.model_copy(update={"settings": settings}), as_compared(spec.settings, left_out)
        )
        # A checkpoint whose origin lacks "spread views" read consecutive views, and resumes in that order.
        origins: tuple[str, ...] = (task.origin, *task.earlier_origins)
        spread = [digest([one, "spread views"]) for one in origins]
        if first := find_stage_position(task, packs):
            spread, origins = [digest([one, first]) for one in spread], ()
        task = replace(
            task, origin=spread[0], earlier_origins=(*spread[1:], *origins), consecutive_origins=origins
        )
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
            fills_gpu=stage.packs_per_step > 1 or stage.gradient_checkpointing,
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


@ends_on_shared_error
def train(world: World, task: Task[TrainSettings]) -> Ending:
    """Train a stage in one worker, from the newest checkpoint to the last step.

    At the end, rank 0 publishes the model and a receipt.

    Returns:
        The same `Ending` on every rank. It is an error if the initial model is incompatible with the recipe,
        or if the training diverges.
    """
    stage, section = task.settings.stage, f"stages.{task.settings.stage_name}"
    with original_linear(), computing_on(stage.threads):
        trainer = StageTrainer(world, task)
        other_way = (
            "To train it longer instead: nextscale continue --model {model} --steps N. To start from its "
            f"weights: --set {section}.start_from={{model}}"
        )
        return train_to_end(
            world,
            trainer,
            stage.steps,
            stage.checkpoint_every,
            trainer.ceiling,
            other_way,
            stage.resumed_steps,
            f"{section}.gpu_precision",
        )


def for_stage(name: str, stage: Stage, shortage: Shortage) -> str:
    """Return advice on which setting of a transformer stage to change after it ran out of memory.

    The advice names the cheapest memory-saving change that the stage has not made yet.
    """
    section, optimizer = f"stages.{name}", OPTIMIZERS[stage.optimizer]
    if shortage.of == "host":
        return (
            advise_setting(section, "offload_optimizer", "false")
            if stage.offload_optimizer
            else more_memory(shortage)
        )
    if not stage.gradient_checkpointing:
        return advise_setting(section, "gradient_checkpointing", "true")
    if shortage.of == "cpu" and shortage.workers > 1:  # the workers may all share one machine's RAM
        return advise_setting(section, "workers", shortage.workers // 2)
    if shortage.of == "gpu" and shortage.workers > 1 and stage.zero_stage < 3 <= optimizer.max_zero_stage:
        return advise_setting(section, "zero_stage", 3)
    if shortage.of == "gpu" and optimizer.can_offload and not stage.offload_optimizer:
        return advise_setting(section, "offload_optimizer", "true")
    return advise_restart(f"{section}.packing.max_tokens", shortage)
