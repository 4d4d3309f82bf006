"""Train the diffusion decoder at the tokenizer's resolution, or at twice that resolution (paper 3.3).

The frozen tokenizer encodes each image on the fly. A step's images, noise and dropout are pure functions of
the seed and the step, so the number of workers changes only the rounding.

Shapes: B batch, H W pixels, h w cells of the finest grid, F features of a cell's codes.
"""

from __future__ import annotations

import hashlib
import socket
from collections.abc import Generator, Iterator
from contextlib import nullcontext
from functools import partial

import torch
from safetensors.torch import load_file
from torch import Tensor
from torch.nn.parallel import DistributedDataParallel

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.models.load import load_tokenizer, tokenizer_config
from nextscale.jobs.common.models.output_folders import model_folder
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
from nextscale.jobs.tokenize.diffusion.pictures import TrainingPictures, shrunk
from nextscale.jobs.tokenize.diffusion.settings import UPSCALE, DiffusionSettings
from nextscale.jobs.tokenize.tokenizer.dataset import (
    Batch,
    decoding_workers,
)
from nextscale.model.diffusion.decoder import DecoderConfig, DiffusionDecoder, outline, require_memory
from nextscale.model.diffusion.published import Published
from nextscale.model.diffusion.settings import Small
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.model.transformer.loading.checkpoint import WEIGHTS_FILE

GRADIENT_CLIP = 1.0
FINAL_LEARNING_RATE = 0.02
"""The learning rate at the last step, as a fraction of the peak.

It is low so that the decay can replace a moving average of the weights.
"""


def run(spec: JobSpec[DiffusionSettings], report: Reporter) -> Manifest:
    """Train one stage of the diffusion decoder.

    A killed run resumes from its last checkpoint, and ends with the same weights.

    Raises:
        UserError: the backbone is incomplete, has an unsupported shape or does not fit in memory, there are
            no images to train on, or the loss is no longer finite.
    """
    if not is_trained(Output(spec.output)):
        stage, section = spec.settings.stage, f"diffusion.{spec.settings.stage_name}"
        at_once = min(stage.batch_size // stage.workers, stage.pictures_at_once or stage.batch_size)
        advice = partial(for_batches, section, "pictures_at_once", at_once, stage.gradient_checkpointing)
        run_loop(train, task_of(spec), stage.workers, spec.resources, spec.output, report, less_memory=advice)
    return commit_training(spec, report, "Loss of the diffusion decoder", "mean squared error")


@ends_on_shared_error
def train(world: World, task: Task[DiffusionSettings]) -> Ending:
    """Run one worker's training loop from the newest checkpoint to the end. Rank 0 writes the result."""
    stage = task.settings.stage
    with computing_on(stage.threads):
        tokenizer = tokenizer_config(task.inputs["tokenizer/joint"][0])
        here = world.gather(socket.gethostname()).count(socket.gethostname())
        world.on_first(lambda: require_backbone(task.settings, tokenizer, world.device, here))
        return train_to_end(world, DiffusionTrainer(world, task), stage.steps, stage.checkpoint_every)


def decoder_config(settings: DiffusionSettings, tokenizer: TokenizerConfig) -> DecoderConfig:
    """Build the configuration of the decoder that a stage trains, from the tokenizer's dimensions."""
    return DecoderConfig(tokenizer.code_features, tokenizer.stride, UPSCALE[settings.stage_name])


def require_backbone(
    settings: DiffusionSettings, tokenizer: TokenizerConfig, device: torch.device, copies: int
) -> None:
    """Check, without loading its weights, that the backbone can be trained on a device. Then download it.

    Args:
        copies: the number of workers on this machine.

    Raises:
        UserError: the backbone is incomplete, has an unsupported shape, is too large, or cannot generate the
            level's image sizes.
    """
    decoder = outline(settings.backbone, decoder_config(settings, tokenizer), device.type)
    for schedule in settings.level.schedules():
        decoder.latent_cells(schedule)
    require_memory(decoder, device, trains=True, copies=copies if device.type == "cpu" else 1)
    if not isinstance(settings.backbone, Small):
        Published(settings.backbone).fetch()


class DiffusionTrainer(PlainTrainer):
    """The `Trainer` of the diffusion decoder, which holds one worker's networks, optimizer and images."""

    def __init__(self, world: World, task: Task[DiffusionSettings]) -> None:
        super().__init__(world, task, f"diffusion/{task.settings.stage_name}")
        self._task, self._stage = task, task.settings.stage
        self._data = TrainingPictures(task, world.device)
        self._tokenizer = load_tokenizer(task.inputs["tokenizer/joint"][0]).to(world.device)
        config = decoder_config(task.settings, self._tokenizer.config)
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(task.seed)
            self._decoder = DiffusionDecoder(task.settings.backbone, config, world.device.type)
        self._decoder.to(world.device)
        if self._stage.gradient_checkpointing:
            self._decoder.backbone.network.enable_gradient_checkpointing()
        self._shared: DistributedDataParallel | None = None
        self._weights = self._decoder.learning()
        self._optimizer = torch.optim.Adam(self._weights.values(), betas=(0.9, 0.99), fused=True)

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint, or load the previous stage's weights. Return the metrics so far."""
        if saved := self.checkpoints.load_newest(self._stage.steps):
            self._decoder.restore(saved.tensors)
            restore_moments(self._decoder, self._optimizer, saved.tensors)
        elif before := self._task.inputs.get("diffusion/base"):
            with model_folder(before[0]) as folder:
                self._decoder.restore(self._weights | load_file(folder / WEIGHTS_FILE))
        if self._world.size > 1:
            # All workers already have the same weights, and broadcasting a frozen transformer would take
            # minutes.
            self._shared = DistributedDataParallel(
                self._decoder, broadcast_buffers=False, init_sync=False, gradient_as_bucket_view=True
            )
        return to_rows(saved.metrics) if saved else []

    def _places(self) -> range:
        """Return the positions of this worker's images within each step's global batch."""
        share = self._stage.batch_size // self._world.size
        return range(self._world.rank * share, (self._world.rank + 1) * share)

    def _share(self, step: int) -> Batch:
        schedule, numbers = self._data.order.batch(step)
        return Batch(schedule, [numbers[place] for place in self._places()])

    def load(self, steps: range) -> Generator[Tensor]:
        """Return a generator of this worker's batches of images, one batch for each step."""
        workers = decoding_workers(self._data.order.buckets)
        return self._data.pictures.batches(map(self._share, steps), workers)

    def step(self, step: int, data: Tensor, most_norm: float) -> Row:
        """Run one optimizer step, and return its metrics over all workers."""
        s = self._stage
        rate = learning_rate(step, s.steps, s.learning_rate, s.warmup_steps, FINAL_LEARNING_RATE)
        loss = float(self._world.sum(self._backward(step, data))) / self._world.size
        norm = update_weights(self._weights.values(), [self._optimizer], rate, GRADIENT_CLIP, most_norm)
        return {"step": step + 1, "learning_rate": rate, "gradient_norm": norm, "loss": loss}

    def _backward(self, step: int, images_B3HW: Tensor) -> Tensor:
        """Accumulate gradients over micro-batches of `pictures_at_once`. Return this worker's mean loss."""
        size, numbers = self._share(step)
        schedule, captions = self._data.of_codes[size], [self._data.captions[number] for number in numbers]
        seeds = [
            _seed(self._task.seed, self._task.settings.stage_name, step, place) for place in self._places()
        ]
        at_once, losses = self._stage.pictures_at_once or len(numbers), []
        for start in range(0, len(numbers), at_once):
            part = slice(start, start + at_once)
            codes_BN = self._tokenizer.encode(shrunk(images_B3HW[part], schedule), schedule)
            features_BFhw = self._tokenizer.code_features(codes_BN, schedule)
            with self._shared.no_sync() if self._shared and part.stop < len(numbers) else nullcontext():
                losses_B = (self._shared or self._decoder)(
                    images_B3HW[part], features_BFhw, captions[part], seeds[part]
                )
                (losses_B.sum() / len(numbers)).backward()
            losses.append(losses_B.detach())
        return torch.cat(losses).double().mean()

    def speed(self, _row: Row, seconds: float, /) -> Row:
        """Return a step's throughput in images per second, over all workers."""
        return {"pictures_per_second": self._stage.batch_size / seconds}

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        """Yield the named tensors for a checkpoint: the trainable weights and the optimizer state."""
        yield from self._weights.items()
        yield from moments(self._decoder, self._optimizer)

    def publish(self, rows: list[Row]) -> None:
        """On rank 0, write the trained weights and the metrics, and then the receipt. Other ranks wait."""
        if self._world.rank == 0:
            figures = {"parameters": sum(weight.numel() for weight in self._weights.values())}
            self._publish(self._decoder.save, rows, self._data.counts, figures)
        self._world.barrier()


def _seed(*parts: object) -> int:
    return int.from_bytes(hashlib.blake2b(repr(parts).encode(), digest_size=7).digest(), "little")
