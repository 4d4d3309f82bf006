"""Train the transformer with GRPO (paper 3.2.5), using the loop that all trainings share.

Shapes: G samples of a group, C completions of a sample, B samples of a batch, N codes of an image, P codes of
the trained scales, K trained scales, R rewards, V codebook entries.
"""

from __future__ import annotations

import copy
import math
import time
from collections import Counter
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import partial, reduce
from itertools import chain, islice

import numpy as np
import numpy.typing as npt
import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import INPUTS, Manifest, Output, input_hashes
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import SampleRow, sample_grid
from nextscale.jobs.common.charts.style import PAPER
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.media.tensors import computing_on
from nextscale.jobs.common.training.checkpoints.tensor_shards import NamedTensor
from nextscale.jobs.common.training.launching.out_of_memory import for_batches
from nextscale.jobs.common.training.launching.workers import run_loop
from nextscale.jobs.common.training.loop import (
    Task,
    ends_on_shared_error,
    learning_rate,
    shared_checkpoints,
    sharing_task,
    train_to_end,
)
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.precision import choose_training_dtype, how_to_compute
from nextscale.jobs.common.training.process_group import Ending, SharedError, World
from nextscale.jobs.common.training.reporting.publish import (
    REWARD,
    Row,
    commit_training,
    finish_training,
    is_trained,
    to_rows,
)
from nextscale.jobs.common.training.reporting.run_files import SCALE_METRIC
from nextscale.jobs.common.vlm.settings import SPEED_ONLY
from nextscale.jobs.reinforce.groups import PRECISION_KEY, Group, Order, draw_groups, order_of
from nextscale.jobs.reinforce.micro_batches import count_merged_groups, saves_memory
from nextscale.jobs.reinforce.policy import start_generator, start_policy, trained, with_weights
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.rollouts import Rollouts
from nextscale.jobs.reinforce.settings import (
    HOW_IT_RUNS,
    SCHEDULE,
    Reinforcement,
    ReinforceSettings,
    _reward_gpus,
)
from nextscale.jobs.train.held_out.prose import ProseWatch, is_prose_measured
from nextscale.model.grpo import Objective, PolicyLoss, add_losses, combined_advantages, policy_loss
from nextscale.model.hub import PIN
from nextscale.model.inference.generator import of_images
from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.generation.scoring import lay_out_images
from nextscale.model.transformer.loss import LossReport
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.adapter import adapted
from nextscale.model.transformer.sequence.layout import PackedBatch, Part, scale_weights

GIVE_UP = 5
"""The number of consecutive rounds without any score from a weighted reward after which training stops.

By then, the reward's server is assumed to be gone. Rounds in which the reward only declines its prompts, by
answering NaN, do not count. Such rounds stop the training only after two passes over all prompts.
"""

MAX_LINES = 10
"""The maximum number of problems that are logged for each round."""

SHOWN_PROMPTS, SHOWN_SEEDS = 8, 4
"""The number of prompts, and of seeds per prompt, on the sheet of images from before and after training."""

_SHOWN_IF_SLOW = 3, 2
"""The same two numbers if a CPU decodes with a published autoencoder, which takes seconds for each image."""


def run(spec: JobSpec[ReinforceSettings], report: Reporter) -> Manifest:
    """Run the reinforcement learning job, and commit the trained model.

    A killed run resumes from its last checkpoint, and ends with the same weights.

    Raises:
        UserError: the model or a prompt is unusable, the loss is no longer finite, or a reward model has
            stopped answering.
    """
    section, inputs = spec.settings.reinforcement, input_hashes(spec.inputs)
    if not is_trained(Output(spec.output)):
        settings = as_compared(spec.settings, {"reinforcement": HOW_IT_RUNS | SCHEDULE, "vlm": SPEED_ONLY})
        task = sharing_task(spec, settings)
        actors = section.rollout_actors + math.ceil(_reward_gpus(section, spec.settings.vlm))
        at_once = min(section.pictures_per_batch, section.pictures_per_prompt)
        advice = partial(
            for_batches, "reinforcement", "pictures_per_batch", at_once, section.gradient_checkpointing
        )
        fills_gpu = section.prompts_per_step > 1 and not saves_memory(section)
        place = spec.resources, spec.output, report
        run_loop(reinforce, task, section.workers, *place, None, actors, advice, fills_gpu)
    figures = {"text_tokenizer": spec.settings.model.text_tokenizer.partition(PIN)[0], INPUTS: inputs}
    return commit_training(spec, report, "Rewards", "mean reward per step", **figures)


@ends_on_shared_error
def reinforce(world: World, task: Task[ReinforceSettings]) -> Ending:
    """Run one worker's GRPO loop from the newest checkpoint to the end. Rank 0 writes the model.

    Returns:
        An error on every rank if a reward model does not answer, or if the loss is no longer finite.
    """
    section = task.settings.reinforcement
    with computing_on(section.threads), closing((trainer := GrpoTrainer(world, task)).rollouts):
        trainer.rollouts.prepare()
        return train_to_end(
            world, trainer, section.steps, section.checkpoint_every, precision_key=PRECISION_KEY
        )


@dataclass(frozen=True)
class Batch:
    """A micro-batch of one prompt's samples, with their old log-probabilities, advantages and loss mask."""

    order: Order
    codes_BN: npt.NDArray[np.int64]
    old_BP: Tensor
    advantages_B: Tensor
    mask_BP: Tensor
    contexts: tuple[tuple[Part, ...], ...] = ()
    """The context of each sample, if the batch joins several prompts. `order` is then the first prompt's."""

    def to(self, device: torch.device) -> Batch:
        """Return a copy of the batch with its tensors on the given device."""
        tensors = (copy_to_device(one, device) for one in (self.old_BP, self.advantages_B, self.mask_BP))
        old_BP, advantages_B, mask_BP = tensors
        return replace(self, old_BP=old_BP, advantages_B=advantages_B, mask_BP=mask_BP)


@dataclass(frozen=True)
class _MergedBatch:
    """A micro-batch with the samples of several prompts, as one `Batch` for each schedule."""

    batches: tuple[Batch, ...]

    @classmethod
    def of(cls, batches: Sequence[Batch]) -> _MergedBatch:
        """Join the batches that have the same schedule."""
        joined = []
        for schedule in dict.fromkeys(batch.order.schedule for batch in batches):
            own = [batch for batch in batches if batch.order.schedule == schedule]
            joined.append(
                Batch(
                    own[0].order,
                    np.concatenate([batch.codes_BN for batch in own]),
                    torch.cat([batch.old_BP for batch in own]),
                    torch.cat([batch.advantages_B for batch in own]),
                    torch.cat([batch.mask_BP for batch in own]),
                    tuple(batch.order.context for batch in own for _ in batch.codes_BN),
                )
            )
        return cls(tuple(joined))

    def to(self, device: torch.device) -> _MergedBatch:
        """Return a copy with its tensors on the given device."""
        return _MergedBatch(tuple(batch.to(device) for batch in self.batches))


def advantages_of(group: Group, section: Reinforcement) -> Tensor:
    """Return the advantage [G] of each sample in a group, from the mean rewards of its completions.

    A sample that lacks a reward gets NaN.
    """
    names = [name for name in group.rewards_GC if section.rewards[name].weight]
    rewards_RG = torch.from_numpy(np.stack([group.rewards_GC[name] for name in names])).nanmean(-1)
    weights_R = torch.tensor([section.rewards[name].weight for name in names])
    return combined_advantages(rewards_RG, weights_R, section.normalise).float()


def batches_of(group: Group, section: Reinforcement) -> list[Batch]:
    """Split a group's scored samples into micro-batches. Return none if all advantages are zero."""
    advantages_G, size = advantages_of(group, section), section.pictures_per_batch
    if not advantages_G.nan_to_num().any():
        return []
    old_GP, mask_GP = torch.tensor(group.drawn.old_GP), torch.tensor(group.mask_GP)
    return [
        Batch(
            group.order,
            group.drawn.codes_GCN[rows.numpy(), 0],
            old_GP[rows],
            advantages_G[rows],
            mask_GP[rows],
        )
        for rows in torch.split(advantages_G.isfinite().nonzero()[:, 0], size)
    ]


class GrpoTrainer:
    """The `Trainer` for GRPO, which holds one worker's policy, reference model, optimizer and rollouts."""

    def __init__(self, world: World, task: Task[ReinforceSettings]) -> None:
        self._world, self._task = world, task
        self._section = section = task.settings.reinforcement
        self.checkpoints = shared_checkpoints(task, world, self._rate, self._keeps)
        self._resumed = self.checkpoints.load_newest(section.steps)
        dtype = choose_training_dtype(world, self._resumed, section.gpu_precision)
        _, self._multiple = how_to_compute(world.device)
        self._generator = start_generator(task, world.device, dtype)
        model = self._generator.transformer
        model.model.set_checkpointing(section.gradient_checkpointing)
        # With an adapter, the reference is the same model with the adapter switched off.
        self._reference = model if section.adapter_rank else None
        if section.kl_weight and not section.adapter_rank:
            self._reference = copy.deepcopy(model).requires_grad_(False)
        self._sizes = {
            "parameters": sum(weight.numel() for weight in model.parameters()),
            "trained_parameters": sum(weight.numel() for weight in trained(model).values()),
        }
        groups = math.ceil(section.prompts_per_step / world.size)
        self._merged = count_merged_groups(world, self._generator, section, groups)
        groups = math.ceil(groups / self._merged)
        # DeepSpeed needs every process to run the same number of micro-batches in every step.
        per_group = math.ceil(section.pictures_per_prompt / section.pictures_per_batch)
        self._batches = 1 if world.is_lone_cpu else groups * per_group
        zero_stage, decay = None if world.is_lone_cpu else 1, section.weight_decay
        exact = None
        if world.rank == 0 and dtype != torch.float32:
            exact = {name: weight.detach() for name, weight in start_policy(task).named_parameters()}
        self._engine = start_engine(
            model, world, zero_stage, decay, self._batches, dtype, loss=self._loss, weights=exact
        )
        self._prose: ProseWatch | None = None
        if is_prose_measured(task.settings.model, section.start_from, task.inputs):
            text = task.settings.model.text_tokenizer
            self._prose = ProseWatch(self._measure_texts, model.config, text, task.inputs, self._multiple)
        self.rollouts = Rollouts(world, task, self._generator)
        self._silent: Counter[str] = Counter()
        """For each reward, the number of rounds since its last score."""
        self._failed: Counter[str] = Counter()
        """For each reward, the number of those rounds in which it failed, rather than declined."""
        self._seconds: Row = {}

    @torch.no_grad()
    def _measure_texts(self, batches: Sequence[PackedBatch]) -> list[LossReport]:
        """Return the losses of texts without the adapter, which generation does not use for text either."""
        return [self._generator.transformer(batch.to(self._world.device)) for batch in batches]

    def _rate(self, step: int) -> float:
        section = self._section
        peak, final = section.learning_rate, section.final_learning_rate
        return learning_rate(step, section.steps, peak, section.warmup_steps, final)

    def _keeps(self, step: int) -> bool:
        return self._section.keep_every is not None and step % self._section.keep_every == 0

    def resume(self) -> list[Row]:
        """Restore the newest checkpoint if there is one, and return the metrics of the steps so far."""
        saved, self._resumed = self._resumed, None
        if saved is None:
            return []
        rows = to_rows(saved.metrics)
        self._engine.restore(saved.tensors, sum("skipped" not in row for row in rows))
        self.rollouts.restore(saved.tensors, len(rows) // self._section.updates)
        return rows

    def load(self, steps: range) -> Generator[list[Group]]:
        """Yield the scored GRPO groups for each step. Each round of rollouts serves `updates` steps.

        A round is generated only after the previous round has updated the weights.
        """
        updates = self._section.updates
        for step in steps[::updates]:
            yield from [self.rollouts.groups(step // updates)] * updates

    def step(self, step: int, data: list[Group], most_norm: float) -> Row:
        """Run one optimizer step and return its metrics, plus the rollout metrics on a round's first step."""
        section, start = self._section, time.monotonic()
        batches = [batch for group in data for batch in batches_of(group, section)]
        codes = float(self._world.sum(torch.tensor(sum(int(batch.mask_BP.sum()) for batch in batches))))
        merged: list[Batch | _MergedBatch] = [*batches]
        if (size := self._merged) > 1:
            merged = [_MergedBatch.of(batches[n : n + size]) for n in range(0, len(batches), size)]
        merged += [self._empty_batch()] * (self._batches - len(merged))
        # Without a gradient, use a rate of 0, because momentum would still move the weights.
        rate = self._rate(step) if codes else 0.0
        row = {"step": step + 1, "learning_rate": rate}
        if self._engine.loss_scale:
            row[SCALE_METRIC] = self._engine.loss_scale.scale
        # The adapter must also be active while checkpointed layers are recomputed in the backward pass.
        with adapted(self._generator.transformer):
            reports, norm = self._engine.update(merged, max(1.0, codes), rate, most_norm)
        self._seconds = {"update": time.monotonic() - start}
        row |= {"gradient_norm": norm} | self._update_metrics(reports, codes)
        if step % section.updates:
            return row
        groups = sorted(chain(*self._world.gather(data)), key=lambda group: group.order.name)
        self._monitor_round(groups)
        row |= measure(groups, section)
        if not codes and row["pictures_unjudged"] < row["pictures"]:
            self._world.log(f"step {step + 1} updates no weights: within each group, all rewards are equal")
        return row

    def _empty_batch(self) -> Batch:
        """Return a fully masked batch, which pads the number of micro-batches and adds no gradient."""
        schedule = self._generator.schedule
        zeros_1P = torch.zeros(1, sum(schedule.lengths[: self._section.scales]))
        codes_1N = np.zeros((1, schedule.tokens), np.int64)
        return Batch(
            Order(0, 0, 0, Prompt(""), (), schedule), codes_1N, zeros_1P, torch.zeros(1), zeros_1P.bool()
        )

    def _loss(self, model: NextScaleTransformer, batch: Batch | _MergedBatch) -> PolicyLoss:
        """Compute the GRPO loss on a micro-batch."""
        if isinstance(batch, _MergedBatch):
            return reduce(add_losses, (self._loss(model, one) for one in batch.batches))
        section, schedule = self._section, batch.order.schedule
        lengths = schedule.lengths[: section.scales]
        contexts = batch.contexts or [batch.order.context] * len(batch.codes_BN)
        sampling, multiple = of_images(section.sampling), self._multiple or 1
        scored = lay_out_images(model, contexts, batch.codes_BN, schedule, sampling, len(lengths), multiple)
        inputs, reference_BPV = model.prepare_inputs(scored.batch), None
        if self._reference is not None:
            with torch.no_grad(), adapted(model, on=False):
                reference_BPV = scored.compute_logits(
                    self._reference, inputs if self._reference is model else None
                )
        new_BPV = scored.compute_logits(model, inputs)
        weights_K = scale_weights(schedule, section.scale_reweight)[: len(lengths)]
        # Scale the weights to a mean of 1 per code, so that `kl_weight` means the same at every resolution.
        weights_K = weights_K / np.average(weights_K, weights=lengths)
        return policy_loss(
            new_BPV,
            copy_to_device(torch.tensor(batch.codes_BN[:, : sum(lengths)]), new_BPV.device),
            batch.old_BP,
            batch.advantages_B,
            copy_to_device(torch.tensor(weights_K, dtype=torch.float32), new_BPV.device),
            lengths,
            Objective(section.ratio, section.clip, section.kl_weight, section.kl),
            reference_BPV,
            batch.mask_BP,
        )

    def _update_metrics(self, reports: Sequence[PolicyLoss], codes: float) -> Row:
        """Return an update's loss, clipped fraction, entropy and KL per trained code, over all workers.

        The result also has the largest log importance ratio.
        """
        if not codes:
            return {"loss": 0.0}
        mine = [
            torch.stack([one.loss_sum, one.clipped, one.entropy_sum, one.kl_sum, one.max_log_ratio]).tolist()
            for one in reports
        ]
        *sums, log_ratios = np.concatenate(self._world.gather(mine)).T
        loss, clipped, entropy, kl = (float(one.sum()) / codes for one in sums)
        row = {"loss": loss, "clipped": clipped, "entropy": entropy, "max_log_ratio": float(log_ratios.max())}
        return row if self._reference is None else row | {"kl": kl}

    def _monitor_round(self, groups: Sequence[Group]) -> None:
        """Log a round's problems, add up its timings, and check that the reward models still answer.

        Raises:
            SharedError: a reward with a positive weight has returned no score for too many rounds in a row.
        """
        # Groups that were read from disk say nothing about the current state of the reward models.
        new = [group for group in groups if group.seconds]
        for part in ("rollout", "reward", "sync"):
            self._seconds[part] = sum(group.seconds.get(part, 0.0) for group in new)
        self._seconds["sync"] += self.rollouts.sync_seconds
        for line in [line for group in new for line in group.problems][:MAX_LINES]:
            self._world.log(line)
        # The prompts are reshuffled in every pass, so only two passes are sure to include every prompt.
        patience = max(GIVE_UP, 2 * math.ceil(len(self.rollouts.prompts) / self._section.prompts_per_step))
        for name, reward in self._section.rewards.items():
            asked = [group for group in new if name in group.rewards_GC]
            if not all(np.isnan(group.rewards_GC[name]).all() for group in asked):
                self._silent[name] = self._failed[name] = 0
            elif asked:
                self._silent[name] += 1
                self._failed[name] += any(name not in group.declined_by for group in asked)
            if reward.weight and (self._failed[name] >= GIVE_UP or self._silent[name] >= patience):
                where, fix = (
                    f"reinforcement.rewards.{name}",
                    "Check the reward model, then run the same command again",
                )
                said = (
                    line for group in new for line in group.problems if line.startswith(f"reward {name}:")
                )
                why = "".join(f"; {line.partition(': ')[2]}" for line in islice(said, 1))
                raise SharedError(f"no image got a score in {self._silent[name]} rounds{why}", where, fix)

    def speed(self, row: Row, seconds: float) -> Row:
        """Return a step's images per second, and the seconds of each phase, summed over workers or actors."""
        parts = {f"seconds/{part}": taken for part, taken in self._seconds.items()}
        return {"pictures_per_second": row.get("pictures", 0) / seconds} | parts

    def tensors(self) -> Iterator[NamedTensor]:
        """Return the tensors for a checkpoint: weights, optimizer state and, with a lag, earlier weights."""
        return chain(self._engine.local_tensors(), self.rollouts.tensors())

    def diverged(self, step: int, what: str) -> UserError:
        """Build the error that reports a diverged training, and advises a lower learning rate."""
        return UserError(f"{what} at step {step + 1}", "training/rl", "Lower reinforcement.learning_rate")

    def publish(self, rows: list[Row]) -> None:
        """Write the model and the metrics, and then the receipt that marks them as complete."""
        names = ("pictures", "pictures_learnt", "pictures_unjudged")
        drawn, learnt, unjudged = (round(sum(row.get(name, 0) for row in rows)) for name in names)
        counts = Counts(
            total=drawn, kept=learnt, rejected={"no_advantage": drawn - learnt - unjudged}, errored=unjudged
        )
        output, prose = Output(self._task.output), self._prose.summarise() if self._prose else {}
        with storage.temporary_folder(output.uri) as folder:
            self._engine.save_model(folder)
            if self._world.rank == 0:
                output.picture("before-and-after", self._before_and_after())
                finish_training(output, folder, rows, counts, self._sizes | prose)
        self._world.barrier()

    def _before_and_after(self) -> bytes:
        """Render a sheet that compares images from the initial and the final weights, with the same seeds."""
        generator = replace(self._generator, small_decoder=None)
        is_slow = generator.tokenizer.config.autoencoder and self._world.device.type == "cpu"
        count, seeds = _SHOWN_IF_SLOW if is_slow else (SHOWN_PROMPTS, SHOWN_SEEDS)
        prompts = self.rollouts.prompts[:count]
        section = self._section.model_copy(update={"pictures_per_prompt": seeds, "completions": 1})
        orders = [order_of(generator, prompt, self._task.seed, section.steps) for prompt in prompts]
        if section.adapter_rank:  # a zeroed adapter gives the initial model, without loading it again
            first = {name: weight * 0 for name, weight in trained(generator.transformer).items()}
        else:
            first = trained(start_policy(self._task, dtype=generator.transformer.lm_head.weight.dtype))
        with with_weights(generator.transformer, first):
            before = [images for _, images in draw_groups(generator, section, orders)]
        rows = []
        for order, old, (_, new) in zip(orders, before, draw_groups(generator, section, orders), strict=True):
            gap = Image.new("RGB", (1, 1), PAPER)
            row = [*old, gap, *new]
            rows.append(SampleRow(order.prompt.text, row, [None] * len(row)))
        return sample_grid(rows, title="The same seeds before (left) and after (right)")


def measure(groups: Sequence[Group], section: Reinforcement) -> Row:
    """Return a round's rollout metrics: the counts of images, the mean of each reward, and the diversity.

    The diversity is the mean fraction of the trained scales' codes in which two samples of a prompt differ.
    It is 0 after a mode collapse.
    """
    count, completions = section.pictures_per_prompt, section.completions
    advantages = [advantages_of(group, section) for group in groups]
    prefixes = [group.drawn.codes_GCN[:, 0, : group.mask_GP.shape[1]] for group in groups]
    different = np.mean([(codes_GP[:, None] != codes_GP).mean() for codes_GP in prefixes])
    row = {
        "pictures": len(groups) * count * completions,
        "pictures_learnt": completions
        * sum(int(one.isfinite().sum()) for one in advantages if one.nan_to_num().any()),
        "pictures_unjudged": completions * sum(int(one.isnan().sum()) for one in advantages),
        # The factor excludes the comparison of each sample with itself.
        "diversity": float(different) * count / (count - 1),
    }
    for name in section.rewards:
        scores = np.array([group.rewards_GC[name] for group in groups if name in group.rewards_GC])
        if np.isfinite(scores).any():
            row[REWARD + name] = float(np.nanmean(scores))
    return row
