"""Measure the loss on the held-out packs and on prose, at the start of a stage and before each checkpoint."""

from __future__ import annotations

import math
from dataclasses import replace

import torch

from nextscale.jobs.common.formats.token_readers import PackReader
from nextscale.jobs.common.training.checkpoints.manager import Checkpoints
from nextscale.jobs.common.training.checkpoints.reading import best_step
from nextscale.jobs.common.training.checkpoints.settings import BEST
from nextscale.jobs.common.training.loop import (
    Task,
)
from nextscale.jobs.common.training.optimizers.engine import Engine
from nextscale.jobs.common.training.precision import how_to_compute
from nextscale.jobs.common.training.process_group import World, log_failures
from nextscale.jobs.common.training.reporting.publish import (
    Row,
)
from nextscale.jobs.common.training.reporting.run_files import (
    training_of,
)
from nextscale.jobs.train.base_model import base_of
from nextscale.jobs.train.held_out.by_document import MOST_HELD_OUT, DocumentLoss, publish_document_losses
from nextscale.jobs.train.held_out.by_family import Source
from nextscale.jobs.train.held_out.prose import ProseWatch, is_prose_measured
from nextscale.jobs.train.held_out.prose_record import PROSE_METRIC
from nextscale.jobs.train.held_out.watch import HeldOutWatch
from nextscale.jobs.train.loader import PackLoader, PackOrder
from nextscale.jobs.train.settings import (
    TrainSettings,
)
from nextscale.jobs.train.step_metrics import average_losses, by_modality, list_document_losses


class HeldOutEvaluator:
    """The held-out measurements of one stage. All processes must call its methods together."""

    def __init__(
        self,
        world: World,
        task: Task[TrainSettings],
        engine: Engine,
        loader: PackLoader,
        checkpoints: Checkpoints,
    ) -> None:
        """Open the held-out packs, and measure the prose. `engine` must still have the initial weights."""
        self._world, self._task, self._engine, self._checkpoints = world, task, engine, checkpoints
        self._section, model = f"stages.{task.settings.stage_name}", task.settings.model
        reader = PackReader(task.inputs[f"packs/{task.settings.stage_name}"], held_out=True)
        count = min(len(reader), MOST_HELD_OUT)
        self._slots = (
            PackOrder(len(reader), count, world.size, task.seed).slots(0, world.rank) if count else []
        )
        self._loader = replace(
            loader, reader=reader, caption_dropout=0.0, max_batches_per_pack=1, keeps_documents=True
        )
        self._watch = HeldOutWatch(task.output, world.log)
        self.prose: ProseWatch | None = None
        if is_prose_measured(model, task.settings.stage.start_from, task.inputs):
            _, multiple = how_to_compute(world.device)
            self.prose = ProseWatch(
                engine.measure, loader.config, model.text_tokenizer, task.inputs, multiple
            )

    def resume(self, done: int) -> None:
        """Restore the held-out losses of the loaded checkpoint, or else measure the current weights."""
        if not self._slots:
            return
        stage, run, is_first = self._task.settings.stage, self._checkpoints.loaded_run, self._world.rank == 0
        is_resumed = self._world.from_first(bool(is_first and run and self._watch.resume(run, done)))
        if not is_resumed and done < stage.steps:
            with torch.random.fork_rng(devices=[]):
                found, losses = self._measure()
            run = run or stage.locate_resumed_run(self._task.output)
            source = self._world.on_first(
                lambda: Source.of_training(run, [done]) if run else _find_start(self._task)
            )
            if is_first and not self._has_overflowed(found["loss"], "held-out documents"):
                self._watch.observe(done, source, losses)
        self._checkpoints.protected = self._watch.best_steps

    def evaluate(self, step: int) -> Row:
        """Measure and record the losses after `step` steps, warn of a rise, and return them as metrics."""
        row = self._evaluate_packs(step) if self._slots else {}
        if self.prose and not self._has_overflowed(loss := self.prose.measure(), "prose"):
            row[PROSE_METRIC] = loss
            if (warning := self.prose.find_warning(loss, self._section)) and self._world.rank == 0:
                self._world.log(warning)
        return row

    def _evaluate_packs(self, step: int) -> Row:
        # The watch names an earlier checkpoint, which every process must have finished writing.
        self._checkpoints.wait()
        found, losses = self._measure()
        if self._has_overflowed(found["loss"], "held-out documents"):
            return {}
        if self._world.rank == 0:
            with log_failures(self._world.log, "the held-out losses by document were not stored"):
                publish_document_losses(self._task.output, step, [one for _, one in losses])
            self._watch.observe(step, Source.of_training(self._task.output, [step]), losses)
            self._checkpoints.protected = self._watch.best_steps
        by_kind = {f"held_out/{kind}": loss for kind, loss in by_modality(found).items()}
        return {"loss/held_out": found["loss"]} | by_kind

    def _measure(self) -> tuple[Row, list[tuple[str, DocumentLoss]]]:
        """Return the mean held-out losses, and each document's family and losses, over all processes."""
        batches = self._loader.batches(self._slots)
        reports = self._engine.measure([batch.packed for batch in batches])
        own = list_document_losses(batches, reports)
        means = average_losses(self._world, batches, reports, self._loader.config.max_scales)
        return means, [pair for some in self._world.gather(own) for pair in some]

    def _has_overflowed(self, loss: float, data: str) -> bool:
        """Return whether a measured loss overflowed in fp16, and warn if so. NaN could rank as best."""
        if math.isfinite(loss) or not self._engine.loss_scale:
            return False
        fix = f"To measure it: --set {self._section}.gpu_precision=fp32"
        self._world.log(f"warning: the loss on {data} overflows float16. {fix}")
        return True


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
