"""The job that trains one of the image tokenizer's three stages on the curated images of all drops.

Shapes: B batch, 3 channels, H W pixels, V codebook rows.
"""

from __future__ import annotations

import math
from collections.abc import Generator, Iterator
from functools import partial
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.parallel import DistributedDataParallel
from torch.optim.swa_utils import AveragedModel, get_ema_multi_avg_fn

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Manifest, Output, read_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import LARGEST_SQUARE
from nextscale.jobs.common.media.images import MAX_ENLARGEMENT
from nextscale.jobs.common.media.tensors import computing_on, mixed_precision
from nextscale.jobs.common.training.launching.out_of_memory import for_batches
from nextscale.jobs.common.training.launching.workers import run_loop
from nextscale.jobs.common.training.loop import (
    Task,
    ends_on_shared_error,
    learning_rate,
    task_of,
    train_to_end,
)
from nextscale.jobs.common.training.plain_trainer import (
    PlainTrainer,
    moments,
    restore_moments,
    update_weights,
)
from nextscale.jobs.common.training.process_group import Ending, World
from nextscale.jobs.common.training.reporting.publish import (
    Row,
    commit_training,
    is_trained,
    to_rows,
)
from nextscale.jobs.tokenize.tokenizer.dataset import (
    Batch,
    BatchOrder,
    Bucket,
    Indices,
    Pictures,
    decoding_workers,
    hold_out_table,
    list_curated_folders,
    to_buckets,
)
from nextscale.jobs.tokenize.tokenizer.faces import faces_by_member
from nextscale.jobs.tokenize.tokenizer.gradient import GradientAccumulator
from nextscale.jobs.tokenize.tokenizer.image_table import ImageTable
from nextscale.jobs.tokenize.tokenizer.settings import TokenizerSettings
from nextscale.jobs.tokenize.tokenizer.start import build, configure, require_start, start
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.codebook import revive_dead_codes
from nextscale.model.tokenizer.gradient_checkpointing import checkpoint_blocks
from nextscale.model.tokenizer.losses import DiscriminatorLoss, PatchDiscriminator

BETAS = (0.9, 0.95)
GRADIENT_CLIP = 1.0
FINAL_LEARNING_RATE = 0.1
"""The learning rate at the last step, as a fraction of the peak."""

REVIVALS = 20
"""The number of evenly spaced times per run at which unused codes may be reinitialised from the data.

The steps in between give the codes a chance to be used.
"""
REVIVE_UNTIL = 0.75
"""The fraction of the steps after which unused codes are no longer reinitialised, so that codes settle."""

_LEAST_PICTURES = 2
_PIXELS_AT_ONCE = 2**20
"""The maximum number of pixels used to initialise or revive codes, from at most _PICTURES_AT_ONCE images."""
_PICTURES_AT_ONCE = 256


def run(spec: JobSpec[TokenizerSettings], report: Reporter) -> Manifest:
    """Train one stage of the image tokenizer, and return the manifest of the output.

    A killed run resumes from its last checkpoint, and ends with the same weights.

    Raises:
        UserError: there are no images to train on, the preset does not suit the level, the initial weights
            cannot be loaded, or the training diverges.
    """
    settings = spec.settings
    if not is_trained(Output(spec.output)):
        configure(settings, spec.seed)  # report invalid settings once, not in every worker
        require_start(settings, spec.seed)
        found = sum(read_manifest(folder).counts.kept for folder in spec.inputs["t2i/captioned"])
        if found < _LEAST_PICTURES:
            raise UserError(
                f"{found} curated images are too few to train and evaluate a tokenizer",
                "tokenizer training",
                "Add images, or check the catalogues to see why curation rejected them",
            )
        _require_sizes(spec)
        shared = settings.tokenizer
        at_once = min(shared.batch_size // shared.workers, shared.micro_batch or shared.batch_size)
        advice = partial(
            for_batches, "tokenizer", "micro_batch", at_once, bool(shared.gradient_checkpointing)
        )
        run_loop(
            train, task_of(spec), shared.workers, spec.resources, spec.output, report, less_memory=advice
        )
    return commit_training(spec, report, "Loss of the tokenizer", "loss")


def _require_sizes(spec: JobSpec[TokenizerSettings]) -> None:
    """Reject a level whose resolution is too high for every image, since extraction would reject them all.

    Raises:
        UserError: a level is too large. The message names it.
    """
    drops = (read_manifest(folder).metadata for folder in spec.inputs["t2i/captioned"])
    largest = max(drop.get(LARGEST_SQUARE, math.inf) for drop in drops)
    for name, level in zip(spec.settings.tokenizer.levels, spec.settings.levels, strict=True):
        side = nearest(level.schedules(), 1, 1).width
        if side > MAX_ENLARGEMENT * largest:
            what = f"it trains at {side}x{side} pixels, but no image has more than {largest}x{largest}"
            raise UserError(what, f"levels.{name}", "Use a smaller level, or larger images")


@ends_on_shared_error
def train(world: World, task: Task[TokenizerSettings]) -> Ending:
    """Train a tokenizer stage in one worker, from the newest checkpoint to the last step.

    At the end, rank 0 evaluates and publishes the tokenizer.

    Returns:
        The same `Ending` on every rank. It is an error if the training diverges.
    """
    settings = task.settings.tokenizer
    with computing_on(settings.threads):
        return train_to_end(
            world, TokenizerTrainer(world, task), task.settings.stage.steps, settings.checkpoint_every
        )


class _DiscriminatorTrainer:
    """The GAN discriminator together with its loss and its optimizer."""

    def __init__(self, world: World, seed: int, rate: float) -> None:
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(seed)
            self.discriminator = PatchDiscriminator().to(world.device)
        self._loss: nn.Module = DiscriminatorLoss(self.discriminator)
        if world.size > 1:
            self._loss = DistributedDataParallel(self._loss)
        self.optimizer = torch.optim.Adam(self.discriminator.parameters(), lr=rate, betas=BETAS)

    def step(self, images_BCHW: Tensor, reconstructions_BCHW: Tensor, rate: float) -> Tensor:
        """Update the discriminator on real and reconstructed images, and return its loss from before."""
        with mixed_precision(images_BCHW.device):
            loss: Tensor = self._loss(images_BCHW, reconstructions_BCHW.detach())
        torch.autograd.backward(loss)
        update_weights(self.discriminator.parameters(), [self.optimizer], rate, GRADIENT_CLIP)
        return loss.detach()


class TokenizerTrainer(PlainTrainer):
    """The `Trainer` of a tokenizer stage, which holds one process's model, optimizers and images."""

    def __init__(self, world: World, task: Task[TokenizerSettings]) -> None:
        super().__init__(world, task, "tokenizer training")
        self._task, self._settings, self._stage = task, task.settings.tokenizer, task.settings.stage
        images = ImageTable(list_curated_folders(task.inputs))
        self._pictures = Pictures(images, world.device)
        numbers, self._held_out = hold_out_table(images)
        self._trained = len(numbers)
        self._order = BatchOrder(self._buckets(numbers), task.seed)
        losses = build(task, world.device)
        self._gradient, self._tokenizer = (
            GradientAccumulator(losses, self._settings.losses.adversarial),
            losses.tokenizer,
        )
        self._parameters = [p for p in self._tokenizer.parameters() if p.requires_grad]
        # On GPUs the default Adam is fast, and the fused kernel can reject gradients of 1x1 convolutions.
        fused = True if world.device.type == "cpu" else None
        self._optimizer = torch.optim.Adam(self._parameters, self._stage.learning_rate, BETAS, fused=fused)
        self._learning = nn.ModuleDict({"tokenizer": self._tokenizer})  # all modules that are checkpointed
        self._optimizers: list[torch.optim.Optimizer] = [self._optimizer]
        self._judge: _DiscriminatorTrainer | None = None
        if self._stage.adversarial_start is not None:
            self._judge = _DiscriminatorTrainer(world, task.seed, self._stage.learning_rate)
            self._learning["discriminator"] = self._judge.discriminator
            self._optimizers.append(self._judge.optimizer)
        self._average: AveragedModel | None = None
        if self._settings.ema is not None:
            average: Any = get_ema_multi_avg_fn(self._settings.ema)  # type: ignore[no-untyped-call]
            self._average = AveragedModel(self._tokenizer, multi_avg_fn=average)
            self._learning["average"] = self._average
        if self._settings.gradient_checkpointing:
            checkpoint_blocks(self._tokenizer)

    def _buckets(self, numbers: Indices) -> list[Bucket]:
        """Group the training images into buckets at every level, oversampling faces (paper 3.1)."""
        faces = faces_by_member(self._task.inputs.get("tokenizer/faces", []))
        refs, often = self._pictures.refs, self._settings.face_oversampling
        times = (often if (refs[n].sample_id, refs[n].member) in faces else 1 for n in numbers)
        shown = numbers.repeat(np.fromiter(times, np.int64)) if faces else numbers
        levels = self._task.settings.levels
        sizes = self._settings.batch_sizes(levels)
        return [
            bucket
            for level, size in zip(levels, sizes, strict=True)
            for bucket in to_buckets(refs, shown, level.schedules(), size)
        ]

    def _local_batch(self, step: int) -> Batch:
        """Return this process's slice of a step's global batch."""
        schedule, numbers = self._order.batch(step)
        share = len(numbers) // self._world.size
        return Batch(schedule, numbers[self._world.rank * share : (self._world.rank + 1) * share])

    def load(self, steps: range) -> Generator[Tensor]:
        """Yield this process's images for each step."""
        return self._pictures.batches(map(self._local_batch, steps), decoding_workers(self._order.buckets))

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint, or else initialise the stage. Return the metrics so far."""
        saved = self.checkpoints.load_newest(self._stage.steps)
        if saved is None:
            start(
                self._task, self._tokenizer, *self._codebook_data(), self._generator(-1), self._all_images()
            )
            self._world.copy_from_first(self._tokenizer.quantizer.parameters())
        else:
            self._learning.load_state_dict(
                {name: saved.tensors[name] for name in self._learning.state_dict()}
            )
            for optimizer in self._optimizers:
                restore_moments(self._learning, optimizer, saved.tensors)
            if self._world.rank != 0:
                self._tokenizer.code_use.zero_()
        if self._world.size > 1:
            self._gradient.distribute()
        return to_rows(saved.metrics) if saved is not None else []

    def step(self, step: int, data: Tensor, most_norm: float) -> Row:
        """Update the tokenizer and the discriminator once, and return the metrics averaged over processes."""
        s = self._stage
        rate = learning_rate(step, s.steps, s.learning_rate, s.warmup_steps, FINAL_LEARNING_RATE)
        judge = self._judge if s.adversarial_start is not None and step >= s.adversarial_start else None
        schedule, numbers = self._order.batch(step)
        losses, reconstructions_BCHW = self._gradient.compute(
            data,
            schedule,
            partial(self._generator, step),
            judge.discriminator if judge else None,
            self._settings.at_once(len(numbers), self._world.size),
        )
        norm = update_weights(self._parameters, [self._optimizer], rate, GRADIENT_CLIP, most_norm)
        if judge:
            losses["discriminator"] = judge.step(data, reconstructions_BCHW, rate)
        if self._average is not None:
            self._average.update_parameters(self._tokenizer)
        stacked = torch.stack([value.detach().double() for value in losses.values()])
        means = (self._world.sum(stacked) / self._world.size).tolist()
        names = (name if name == "loss" else f"loss/{name}" for name in losses)
        self._revive(step)
        row = {"step": step + 1, "learning_rate": rate, "gradient_norm": norm}
        return row | dict(zip(names, means, strict=True))

    def speed(self, row: Row, seconds: float) -> Row:
        """Return a step's throughput in images per second, over all processes."""
        return {"pictures_per_second": len(self._order.batch(int(row["step"]) - 1).numbers) / seconds}

    def _revive(self, step: int) -> None:
        """Reinitialise unused codes from image features, if a codebook revival is due at `step`."""
        steps = self._stage.steps
        # The codes of a trained tokenizer or a dictionary are kept, even if a few steps do not use them.
        are_new = self._stage.start_from is None and self._settings.codebook_fit != "dictionary"
        codes_learn = self._tokenizer.quantizer.pixel_VP.requires_grad and are_new
        if not codes_learn or (step + 1) % max(1, steps // REVIVALS) or step + 1 > REVIVE_UNTIL * steps:
            return
        use_V = self._tokenizer.code_use
        use_V.copy_(self._world.sum(use_V))
        revive_dead_codes(self._tokenizer, *self._codebook_data(step), self._generator(-2 - step))
        self._world.copy_from_first(self._tokenizer.quantizer.parameters())

    def _codebook_data(self, step: int = 0) -> tuple[Tensor, ScaleSchedule]:
        """Return a batch of images to initialise codes from, and its schedule.

        The images are consecutive entries of the largest bucket, and are the same in every process.
        """
        bucket = max(self._order.buckets, key=lambda bucket: len(bucket.numbers))
        schedule = bucket.schedule
        count = max(1, min(_PICTURES_AT_ONCE, _PIXELS_AT_ONCE // (schedule.width * schedule.height)))
        places = range(step, step + min(count, len(bucket.numbers)))
        chosen = bucket.numbers.take(places, mode="wrap").tolist()
        return self._pictures.batch(Batch(schedule, chosen)), schedule

    def _all_images(self) -> Iterator[Tensor]:
        """Yield all training images of every bucket in batches, identically in every process."""
        for bucket in self._order.buckets:
            for first in range(0, len(bucket.numbers), bucket.batch_size):
                numbers = bucket.numbers[first : first + bucket.batch_size].tolist()
                yield self._pictures.batch(Batch(bucket.schedule, numbers))

    def _generator(self, number: int) -> torch.Generator:
        """Return a random generator seeded by the task's seed and `number`, identically in every process."""
        return torch.Generator().manual_seed((self._task.seed % 2**31) << 31 | (number % 2**31))

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        """Yield the tensors to checkpoint: all trained modules and their optimizer state.

        As a side effect, the code usage counts of all ranks are moved to rank 0, which leaves their sum
        unchanged.
        """
        use_V = self._tokenizer.code_use
        total_V = self._world.sum(use_V)
        use_V.copy_(total_V)
        yield from self._learning.state_dict().items()
        for optimizer in self._optimizers:
            yield from moments(self._learning, optimizer)
        if self._world.rank != 0:
            use_V.zero_()

    def publish(self, rows: list[Row]) -> None:
        """Evaluate the final weights (or their EMA) on rank 0, and publish them followed by the receipt."""
        if self._world.rank == 0:
            # Evaluation needs libraries that take seconds to import, and the other workers do not need them.
            from nextscale.jobs.tokenize.tokenizer.evaluate import evaluate

            held_out = len(self._held_out)
            tokenizer = self._tokenizer if self._average is None else self._average.module
            assert isinstance(tokenizer, ImageTokenizer)
            tokenizer.code_use.zero_()
            tokenizer.eval()
            schedules = self._task.settings.levels[0].schedules()
            figures = evaluate(tokenizer, self._pictures, self._held_out, schedules, self._output)
            figures["parameters"] = sum(p.numel() for p in self._parameters)
            counts = Counts(
                total=self._trained + held_out, kept=self._trained, rejected={"held_out": held_out}
            )
            self._publish(tokenizer.save_pretrained, rows, counts, figures)
        self._world.barrier()
