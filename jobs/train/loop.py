"""The loop that all trainings share: step by step, with checkpoints, up to the published weights."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from statistics import median
from typing import Any, Generic, Protocol, TypeVar

import torch
from pydantic import BaseModel
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.inference import Inference
from nextscale.infra.job import JobSpec
from nextscale.infra.manifest import digest, input_hashes
from nextscale.jobs.train.allocator import keep_freed_memory
from nextscale.jobs.train.ceiling import Ceiling
from nextscale.jobs.train.checkpoints import Checkpoints
from nextscale.jobs.train.publish import Row, loss_names, to_table
from nextscale.jobs.train.so_far import name_of
from nextscale.jobs.train.world import Ending, Past, Pause, SharedError, Stop, World

S = TypeVar("S", bound=BaseModel)
D = TypeVar("D")

USUAL_STEPS = 100
"""A gradient is compared with those of this many steps before it."""
SPIKE = 10.0
"""How many times the usual norm makes a gradient one to leave out."""
NEW_LEVEL = 3
"""So many gradients that are mostly large are no spike: from then on they are compared with each other."""
MOST_SKIPPED = 10
"""Among the last USUAL_STEPS; if more steps are left out, training has diverged."""
MOST_NOT_FINITE = 3
"""In a row; a damaged weight stays damaged."""


@dataclass(frozen=True)
class Task(Generic[S]):
    """What the processes of a training need of its job's spec; a plain class, so that it can be pickled."""

    output: str
    seed: int
    inputs: dict[str, list[str]]
    settings: S
    origin: str
    """Identifies everything that shapes the weights, whatever the number of steps."""
    earlier_origins: tuple[str, ...] = ()
    """The same for each earlier version of the code whose checkpoints it may continue."""
    inference: Inference = Inference()  # noqa: RUF009  (frozen)
    """For networks that it only runs, such as judges."""
    sampler: Callable[[Any], dict[str, bytes]] | None = None
    """Given the model, returns its samples as PNG files by their prompts."""


def task_of(spec: JobSpec[S], origin: str | None = None) -> Task[S]:
    """The task that a job's spec describes.

    Without an `origin`, no other run shares its checkpoints: outputs are named by all that determines them.
    """
    name = spec.output.rstrip("/").rpartition("/")[2]
    return Task(spec.output, spec.seed, spec.inputs, spec.settings, origin or name, inference=spec.inference)


def sharing_task(spec: JobSpec[S], settings: dict[str, Any]) -> Task[S]:
    """The task of a training that shares its checkpoints with other runs that are the same so far.

    Args:
        spec: of the job.
        settings: those that shape the weights, without the learning rates.
    """
    shaping = {"seed": spec.seed, "settings": settings, "inputs": input_hashes(spec.inputs)}
    origin, *earlier = (digest(shaping | {"version": v}) for v in (spec.version, *spec.earlier_versions))
    return replace(task_of(spec, origin), earlier_origins=tuple(earlier))


def shared_checkpoints(
    task: Task[Any], world: World, rate: Callable[[int], float], keeps: Callable[[int], bool]
) -> Checkpoints:
    """The checkpoints of a `sharing_task`; `rate` gives the learning rate of a step, counted from 0."""

    def history(origin: str, steps: int) -> str:
        return digest([origin, [rate(step) for step in range(steps)]])

    def earlier(steps: int) -> list[str]:
        return [history(origin, steps) for origin in task.earlier_origins]

    return Checkpoints(task.output, world, partial(history, task.origin), keeps, earlier)


class Trainer(Protocol[D]):
    """One process's part of a training."""

    checkpoints: Checkpoints

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint, or start from scratch; return the measurements so far."""
        ...

    def load(self, steps: range) -> Generator[D, None, None]:
        """This process's data for each step."""
        ...

    def step(self, step: int, data: D, most_norm: float) -> Row:
        """Run one update, unless its gradient norm is above `most_norm` or not finite.

        Returns:
            The measurements over all processes, with `loss` and `gradient_norm`.
        """
        ...

    def speed(self, row: Row, seconds: float) -> dict[str, float]:
        """How fast a step was, such as `{"tokens_per_second": 4096}`."""
        ...

    def diverged(self, step: int, what: str) -> UserError:
        """The error for a training that no longer learns."""
        ...

    def tensors(self) -> Iterable[tuple[str, Tensor]]:
        """Everything that training changes, by name, the same in every process."""
        ...

    def publish(self, rows: list[Row]) -> None:
        """Publish the weights and the measurements; the receipt comes last."""
        ...


def train_to_end(
    world: World,
    trainer: Trainer[D],
    steps: int,
    checkpoint_every: int,
    ceiling: Ceiling | None = None,
    other_way: str = "",
) -> Ending:
    """Train from the newest checkpoint to the last step, then publish.

    Steps with an unusually large gradient, or one that is not finite, change nothing. While the loss
    is above the `ceiling`, no checkpoint takes the place of a good one. `other_way` tells how to continue
    an earlier training, `{model}`, if this one has to start over.

    Returns:
        An error if either lasts; a stop if one was requested; a pause if more processes could join.
    """
    keep_freed_memory()
    with trainer.checkpoints as checkpoints:
        try:
            rows = trainer.resume()
        except SharedError as error:  # a checkpoint that no restart makes readable
            return error
        world.show(Past(rows.copy()))
        if not rows and world.rank == 0:
            _say_if_starting_over(world, checkpoints, other_way)
        with closing(trainer.load(range(len(rows), steps))) as loaded:
            for step in range(len(rows), steps):
                start = time.monotonic()
                data = next(loaded)
                waited = time.monotonic() - start
                most_norm = largest_norm(rows)
                rows.append(_checked(world, trainer.step(step, data, most_norm), most_norm))
                if what := _divergence(rows, steps) or (ceiling and ceiling.broken(rows, steps)):
                    return trainer.diverged(step, what)
                seconds = time.monotonic() - start
                live = {"data_wait": waited / seconds} | trainer.speed(rows[-1], seconds)
                if world.device.type == "cuda":
                    live["gpu_memory_gib"] = torch.cuda.max_memory_allocated() / 2**30
                world.tell(step + 1, steps, _losses_first(rows[-1]) | live)
                is_due = is_saved(step, steps, checkpoint_every, checkpoints)
                if is_due and ceiling and ceiling.is_above(rows):
                    is_due = step + 1 == steps or checkpoints.keeps(step + 1)
                stops = step + 1 < steps and world.should_stop()
                if is_due or stops:
                    checkpoints.save(step + 1, trainer.tensors(), to_table(rows), interim=not is_due)
                # Either returns once everything is written.
                if stops:
                    return Stop(step + 1)
                if is_due and step + 1 < steps and world.can_grow():
                    return Pause()
        trainer.publish(rows)
        return None


def _say_if_starting_over(world: World, checkpoints: Checkpoints, other_way: str) -> None:
    with suppress(OSError, UserError):  # the other one may be removing its checkpoints
        if other := checkpoints.latest_other():
            line = "starting over at step 1, since {model} had other settings or data, or another schedule. "
            world.log((line + other_way).replace("{model}", name_of(other)).rstrip(". "))


def is_saved(step: int, steps: int, checkpoint_every: int, checkpoints: Checkpoints) -> bool:
    """Whether a checkpoint follows a step, counted from 0."""
    done = step + 1
    return done % checkpoint_every == 0 or done == steps or checkpoints.keeps(done)


def largest_norm(rows: Sequence[Row]) -> float:
    """The largest gradient norm to learn from, after these steps; there is no limit in the first ones."""
    # Reinforcement has steps with nothing to learn, whose gradient is 0.
    latest = islice((row for row in reversed(rows) if row.get("gradient_norm") != 0), USUAL_STEPS)
    norms = [row["gradient_norm"] for row in latest if "gradient_norm" in row]
    if len(norms) < USUAL_STEPS - MOST_SKIPPED:
        return math.inf
    return SPIKE * max(median(norms), median(norms[:NEW_LEVEL]))


def is_sound(norm: float, most_norm: float) -> bool:
    """Whether to learn from a gradient with this norm."""
    return math.isfinite(norm) and norm <= most_norm


def _checked(world: World, row: Row, most_norm: float) -> Row:
    """A step's finite measurements; those of one that changed nothing say so."""
    norm = row["gradient_norm"]
    if is_sound(norm, most_norm):
        return row
    finite = {name: value for name, value in row.items() if math.isfinite(value)}
    why = f"{norm:.3g}, above {most_norm:.3g}" if math.isfinite(norm) else "not finite"
    world.log(f"step {row['step']:.0f} is skipped: its gradient norm is {why}")
    return finite | {"skipped": 1.0}


def _divergence(rows: Sequence[Row], steps: int) -> str | None:
    """What shows that a training has diverged."""
    lost = MOST_NOT_FINITE if len(rows) < steps else 1  # no later step can show that the weights are sound
    if len(rows) >= lost and all("gradient_norm" not in row for row in rows[-lost:]):
        return "the gradient is not finite"
    skipped = sum("skipped" in row for row in rows[-USUAL_STEPS:])
    if skipped > MOST_SKIPPED:
        return f"the gradient was far too large at {skipped} of the last {USUAL_STEPS} steps"
    return None


def _losses_first(row: Row) -> Row:
    """The measurements to show for a step."""
    return {name: row[name] for name in [*loss_names(row), *row] if name != "step"}


def learning_rate(
    step: int, steps: int, peak: float, warmup: int, final_share: float, decay: float = 1.0
) -> float:
    """Linear warm-up to `peak`, then a cosine down to `final_share * peak` at the last step.

    Args:
        step: from 0 to `steps` - 1.
        steps: of the whole training.
        peak: the highest rate.
        warmup: steps of the warm-up; a shorter run never leaves it.
        final_share: rate at the last step, as a share of the peak.
        decay: share of all steps over which the rate falls; before that, it stays at the peak.
    """
    if step < warmup:
        return peak * (step + 1) / warmup
    start = max(warmup, steps - round(decay * steps))
    if step < start:
        return peak
    progress = (step - start) / max(1, steps - 1 - start)
    return peak * (final_share + (1 - final_share) * (1 + math.cos(math.pi * progress)) / 2)
