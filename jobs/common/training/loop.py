"""The training loop that all trainings share.

`train_to_end` resumes from a checkpoint, runs the steps, skips gradient spikes, detects divergence, saves
checkpoints and publishes the weights. Each kind of training supplies its own `Trainer`.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial, wraps
from typing import Any, Protocol, TypeVar

import torch
from pydantic import BaseModel

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.infra.errors import StoppedError, UserError
from nextscale.infra.hardware.allocator import keep_freed_memory
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import digest, input_hashes
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.checkpoints.tensor_shards import NamedTensor
from nextscale.jobs.common.training.divergence import LossCeiling, describe_divergence, is_sound, largest_norm
from nextscale.jobs.common.training.precision import describe_overflows
from nextscale.jobs.common.training.process_group import Ending, PastMetrics, Pause, SharedError, World
from nextscale.jobs.common.training.reporting.publish import Row, loss_names, to_table
from nextscale.jobs.common.training.reporting.run_files import OVERFLOW_METRIC, SCALE_METRIC, name_of

D = TypeVar("D")


@dataclass(frozen=True)
class Task[S: BaseModel]:
    """The part of a `JobSpec` that the training workers need, as a plain dataclass that can be pickled."""

    output: str
    seed: int
    inputs: dict[str, list[str]]
    settings: S
    origin: str
    """A hash of the settings, inputs and code version that determine the weights.

    In a task from `sharing_task`, it excludes the number of steps and the learning rates.
    """
    earlier_origins: tuple[str, ...] = ()
    """The hashes of this training's settings and inputs under earlier, compatible code versions.

    The training may also resume from checkpoints that were written with one of these as their `origin`.
    """
    consecutive_origins: tuple[str, ...] = ()
    """Those of `earlier_origins` whose trainings read an image's views one after the other."""
    inference: Inference = PLAIN_INFERENCE
    """The inference settings for networks that are run but not trained, such as reward models."""
    ancestors: tuple[str, ...] = ()
    """The folders of the packs that the model has been trained on, if the job needs them."""
    sampler: Callable[[Any], dict[str, bytes]] | None = None
    """A function that generates sample images with the model, and returns PNG bytes keyed by prompt."""


def task_of[S: BaseModel](spec: JobSpec[S], origin: str | None = None) -> Task[S]:
    """Build the `Task` for the training workers from a job's spec.

    Without an `origin`, the name of the output folder is used. That name is the fingerprint of all settings
    and inputs, so no other run shares the checkpoints.
    """
    name = spec.output.rstrip("/").rpartition("/")[2]
    return Task(
        spec.output,
        spec.seed,
        spec.inputs,
        spec.settings,
        origin or name,
        inference=spec.inference,
        ancestors=spec.ancestors,
    )


def sharing_task[S: BaseModel](spec: JobSpec[S], settings: dict[str, Any]) -> Task[S]:
    """Build a `Task` whose checkpoints can be shared with other runs that are identical up to some step.

    Args:
        spec: the job's spec.
        settings: the settings that determine the weights, without the learning rate schedule.
    """
    shaping = {"seed": spec.seed, "settings": settings, "inputs": input_hashes(spec.inputs)}
    shaping |= {"code_revision": spec.code_revision} if spec.code_revision else {}
    origin, *earlier = (digest(shaping | {"version": v}) for v in (spec.version, *spec.earlier_versions))
    return replace(task_of(spec, origin), earlier_origins=tuple(earlier))


def shared_checkpoints(
    task: Task[Any], world: World, rate: Callable[[int], float], keeps: Callable[[int], bool]
) -> Checkpoints:
    """Create a checkpoint manager that can also resume from other runs that trained identically so far.

    `task` comes from `sharing_task`. `rate` returns the learning rate of a step, counted from 0. Two runs
    share a checkpoint if they have the same `task.origin` (a hash of their settings and inputs), and the same
    learning rates up to its step.
    """

    def history(origin: str, steps: int) -> str:
        return digest([origin, [rate(step) for step in range(steps)]])

    def earlier(steps: int) -> list[str]:
        return [history(origin, steps) for origin in task.earlier_origins]

    return Checkpoints(task.output, world, partial(history, task.origin), keeps, earlier)


class Trainer(Protocol[D]):
    """The model-specific part of a training, which `train_to_end` drives. Each process has an instance."""

    checkpoints: Checkpoints

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint, or start from scratch. Return the metrics of the completed steps."""
        ...

    def load(self, steps: range) -> Generator[D]:
        """Yield this process's training data for each of the given steps."""
        ...

    def step(self, step: int, data: D, most_norm: float) -> Row:
        """Run one training step, skipping the update if its gradient norm is above `most_norm` or not finite.

        Returns:
            The step's metrics over all processes, including `loss` and `gradient_norm`. A training in fp16
            adds `SCALE_METRIC`.
        """
        ...

    def speed(self, row: Row, seconds: float) -> dict[str, float]:
        """Return the throughput of a step that took `seconds`, such as `{"tokens_per_second": 4096}`."""
        ...

    def diverged(self, step: int, what: str) -> UserError:
        """Build the error that reports divergence at `step`. `what` describes the symptom."""
        ...

    def tensors(self) -> Iterable[NamedTensor]:
        """Return the tensors or shards to save in a checkpoint. Every process must return the same names."""
        ...

    def publish(self, rows: list[Row]) -> None:
        """Write the final weights and the metrics, and then the receipt that marks them as complete."""
        ...


def ends_on_shared_error[**P](loop: Callable[P, Ending]) -> Callable[P, Ending]:
    """Make a training loop return a `SharedError` instead of raising it, so that no worker is restarted."""

    @wraps(loop)
    def run_to_ending(*arguments: P.args, **keywords: P.kwargs) -> Ending:
        try:
            return loop(*arguments, **keywords)
        except SharedError as error:
            return error

    return run_to_ending


@ends_on_shared_error
def train_to_end[D](
    world: World,
    trainer: Trainer[D],
    steps: int,
    checkpoint_every: int,
    ceiling: LossCeiling | None = None,
    other_way: str = "",
    resumed_steps: int = 0,
    precision_key: str = "",
) -> Ending:
    """Train from the newest checkpoint to the last step, and then publish the model.

    A step whose gradient is unusually large or not finite does not update the weights. While the loss is
    above the `ceiling`, periodic checkpoints are not saved, so that they do not displace good ones.
    `other_way` is the advice to log if the training starts from scratch although a run with other settings
    exists. In that text, `{model}` stands for the other run's name. The first `resumed_steps` steps read
    other data, so their losses and gradients do not count as typical. `precision_key` is the recipe key that
    switches a training from fp16 to fp32.

    Returns:
        None if the training finished, a `Pause` if more workers could join, or an error if the training
        diverged, kept overflowing or was stopped.
    """
    keep_freed_memory()
    with trainer.checkpoints as checkpoints:
        rows = trainer.resume()
        world.show(PastMetrics(rows.copy()))
        if not rows and world.rank == 0:
            _log_if_starting_over(world, checkpoints, other_way)
        own = _drop_overflows(rows[resumed_steps:])
        with closing(trainer.load(range(len(rows), steps))) as loaded:
            for step in range(len(rows), steps):
                start = time.monotonic()
                data = next(loaded)
                waited = time.monotonic() - start
                most_norm = largest_norm(own)
                rows.append(_mark_if_skipped(world, trainer.step(step, data, most_norm), most_norm))
                own += _drop_overflows(rows[-1:])
                if failure := _find_overflow_error(rows, steps, resumed_steps, precision_key) or (
                    _find_divergence_error(trainer, step, own, len(own) + steps - len(rows), ceiling)
                ):
                    return failure
                seconds = time.monotonic() - start
                live = {"data_wait": waited / seconds} | trainer.speed(rows[-1], seconds)
                if world.device.type == "cuda":
                    live["gpu_memory_gib"] = torch.cuda.max_memory_allocated() / 2**30
                world.tell(step + 1, steps, _losses_first(rows[-1]) | live)
                is_due = is_saved(step, steps, checkpoint_every, checkpoints)
                if is_due and ceiling and own and ceiling.is_above(own):
                    is_due = step + 1 == steps or checkpoints.keeps(step + 1)
                stops = step + 1 < steps and world.should_stop()
                if is_due or stops:
                    checkpoints.save(step + 1, trainer.tensors(), to_table(rows), interim=not is_due)
                # Both returns leave the `with` block, which waits until the checkpoint is written.
                if stops:
                    fix = "Launch it again to continue from there"
                    return StoppedError(f"stopped at step {step + 1:,}, on request", "training", fix)
                if is_due and step + 1 < steps and world.can_grow():
                    return Pause()
        trainer.publish(rows)
        return None


def _log_if_starting_over(world: World, checkpoints: Checkpoints, other_way: str) -> None:
    with suppress(OSError, UserError):  # the other run may be removing its checkpoints
        if other := checkpoints.latest_other():
            line = "starting over at step 1, since {model} had other settings or data, or another schedule. "
            world.log((line + other_way).replace("{model}", name_of(other)).rstrip(". "))


def is_saved(step: int, steps: int, checkpoint_every: int, checkpoints: Checkpoints) -> bool:
    """Return whether a checkpoint is due after `step`, which is counted from 0."""
    done = step + 1
    return done % checkpoint_every == 0 or done == steps or checkpoints.keeps(done)


def _mark_if_skipped(world: World, row: Row, most_norm: float) -> Row:
    """Return a step's metrics, marked as `skipped` and without non-finite values if its update was skipped.

    A skipped step is also logged.
    """
    norm = row["gradient_norm"]
    if is_sound(norm, most_norm):
        return row
    finite = {name: value for name, value in row.items() if math.isfinite(value)}
    if SCALE_METRIC in row and not math.isfinite(norm):
        why = f"its gradient overflowed float16, so the loss scale is halved to {row[SCALE_METRIC] / 2:g}"
        why = why if "loss" in finite else "the model's activations overflowed float16"
        world.log(f"step {row['step']:.0f} is skipped: {why}")
        return finite | {"skipped": 1.0, OVERFLOW_METRIC: 1.0}
    why = f"{norm:.3g}, above {most_norm:.3g}" if math.isfinite(norm) else "not finite"
    world.log(f"step {row['step']:.0f} is skipped: its gradient norm is {why}")
    return finite | {"skipped": 1.0}


def _drop_overflows(rows: Sequence[Row]) -> list[Row]:
    """Leave out the steps that overflowed in fp16, which is routine and says nothing about divergence."""
    return [row for row in rows if OVERFLOW_METRIC not in row]


def _find_overflow_error(rows: Sequence[Row], steps: int, resumed_steps: int, key: str) -> UserError | None:
    """Return an error that names the recipe key for fp32, if the training cannot go on in fp16."""
    if OVERFLOW_METRIC in rows[-1] and (
        what := describe_overflows(rows[resumed_steps:], steps - resumed_steps)
    ):
        return UserError(f"{what}, at step {len(rows)}", "training", f"Resume in float32: --set {key}=fp32")
    return None


def _find_divergence_error(
    trainer: Trainer[Any], step: int, rows: Sequence[Row], steps: int, ceiling: LossCeiling | None
) -> UserError | None:
    """Return the trainer's error if the gradients or the losses up to `step` show divergence."""
    what = describe_divergence(rows, steps) or (ceiling and ceiling.broken(rows, steps))
    return trainer.diverged(step, what) if what else None


def _losses_first(row: Row) -> Row:
    """Return a step's metrics for display, with the losses first and without the step number."""
    return {name: row[name] for name in [*loss_names(row), *row] if name != "step"}


def learning_rate(
    step: int, steps: int, peak: float, warmup: int, final_share: float, decay: float = 1.0
) -> float:
    """Return a step's learning rate: linear warm-up to `peak`, then cosine decay to `final_share * peak`.

    Args:
        step: the step, from 0 to `steps` - 1.
        steps: the total number of steps.
        peak: the highest learning rate.
        warmup: the number of warm-up steps. A shorter run ends during the warm-up.
        final_share: the learning rate at the last step, as a fraction of the peak.
        decay: the fraction of all steps, at the end, in which the rate decays. Until then it stays at the
            peak.
    """
    if step < warmup:
        return peak * (step + 1) / warmup
    start = max(warmup, steps - round(decay * steps))
    if step < start:
        return peak
    progress = (step - start) / max(1, steps - 1 - start)
    return peak * (final_share + (1 - final_share) * (1 + math.cos(math.pi * progress)) / 2)
