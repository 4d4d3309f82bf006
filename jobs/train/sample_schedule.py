"""Generate sample images during a training: by the clock, and optionally at every checkpoint.

Samples are not in the training's manifest, so their steps may differ from run to run. Only rank 0 samples.
The other ranks need not know the schedule: they wait for rank 0 in their next collective operation.
"""

from __future__ import annotations

import time
from collections.abc import Callable

import torch

from nextscale.infra.hardware.freed_memory import release_freed_memory
from nextscale.jobs.common.training.process_group import Samples, World
from nextscale.jobs.common.training.reporting.run_files import locate_samples, publish_samples
from nextscale.model.transformer.generation.replay import release_generation
from nextscale.model.transformer.model import NextScaleTransformer

Sampler = Callable[[NextScaleTransformer], dict[str, bytes]]
"""A function that generates sample images with a model, and returns PNG bytes keyed by prompt."""

FIRST_SECONDS = 120.0
"""The training time before the first samples. No samples are due this close to the end, either."""

MAX_SECONDS = 1800.0
"""The interval at which the doubling of the intervals ends."""

EARLY_STEPS = (1, 10, 100)
"""The steps whose samples show how a model leaves its random weights, long before its first checkpoint."""

MAX_COST = 0.03
"""The greatest ratio of the time that sampling took to the training time before the next samples."""


class SampleSchedule:
    """The clock that says after which steps a training of `steps` steps generates samples.

    It starts at the end of the first step of this process, because that step includes loading and compiling.
    """

    def __init__(self, steps: int) -> None:
        self._steps, self._interval = steps, FIRST_SECONDS
        self._last: tuple[int, float] | None = None
        """The step and the time at which the clock started, or at which the last samples were finished."""
        self._wait = FIRST_SECONDS

    def is_due(self, step: int) -> bool:
        """Return whether samples are due after `step` steps. Call this after every step."""
        now = time.monotonic()
        self._last = last_step, last_time = self._last or (step, now)
        if (seconds := now - last_time) < self._wait:
            return False
        return seconds * (self._steps - step) >= FIRST_SECONDS * (step - last_step)

    def run(self, step: int, work: Callable[[], None], is_due: bool) -> None:
        """Generate samples with `work`, and restart the timer. Samples that were due double the interval."""
        began = time.monotonic()
        work()
        self._last = step, time.monotonic()
        if is_due:
            self._interval = min(2 * self._interval, MAX_SECONDS)
        self._wait = max(self._interval, (self._last[1] - began) / MAX_COST)


class TrainingSamples:
    """The sample images of one training, on rank 0. Any failure, such as out-of-memory, turns them off."""

    def __init__(
        self,
        sampler: Sampler,
        world: World,
        output: str,
        steps: int,
        at_checkpoints: bool,
        has_weights: bool,
        is_new_model: bool = False,
    ) -> None:
        """Set up the samples of a training of `steps` steps.

        Args:
            at_checkpoints: whether every checkpoint gets samples, besides the steps that the clock selects.
            has_weights: whether this process has all weights. If not, the first samples that are due only
                log why there are none.
            is_new_model: whether the training starts from random weights. `EARLY_STEPS` then count as
                checkpoints.
        """
        self._sampler, self._world, self._output = sampler, world, output
        self._at_checkpoints, self._has_weights = at_checkpoints, has_weights
        self._is_new_model = is_new_model
        self._schedule, self._is_on = SampleSchedule(steps), True

    def after_step(self, step: int, model: NextScaleTransformer, is_checkpoint: bool) -> None:
        """Generate, store and show samples after `step` steps, if they are due."""
        is_due = self._schedule.is_due(step)
        is_checkpoint |= self._is_new_model and step in EARLY_STEPS
        if not (self._is_on and (is_due or (is_checkpoint and self._at_checkpoints))):
            return
        if self._has_weights:
            self._schedule.run(step, lambda: self._sample(step, model, is_logged=is_due), is_due)
        else:
            self._is_on = False
            self._world.log(
                "no samples are generated during training, since with zero_stage 3 no worker has all "
                "weights. To sample from a checkpoint: nextscale generate PROMPT --step STEP"
            )

    def _sample(self, step: int, model: NextScaleTransformer, is_logged: bool) -> None:
        try:
            with torch.no_grad(), torch.random.fork_rng(devices=[]):
                images = self._sampler(model.eval())
            self._is_on = bool(images)  # Without prompts, there will never be any.
            if images:
                publish_samples(self._output, step, images)
                self._world.show(Samples(step, images))
            if images and is_logged:
                self._world.log(f"samples of step {step:,}: {locate_samples(self._output, step)}")
        except Exception as error:
            reason = str(error).partition("\n")[0]
            self._world.log(f"sampling has stopped ({reason}); training continues")
            self._is_on = False
        finally:
            model.train()
            release_generation(model)
            release_freed_memory()
