"""Supply the training with scored groups, round by round.

Round r is generated with exactly the weights from the start of round r - lag. Without rollout actors, each
worker generates and scores its own groups. Otherwise the actors do so, directed by the first worker. Both
setups give the same groups, up to rounding on a GPU.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import replace
from functools import partial

import numpy as np
import pyarrow as pa
import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.reinforce.actors import Actors, Published, SharedBatches, publish
from nextscale.jobs.reinforce.groups import (
    Group,
    Order,
    Panel,
    draw_batches,
    order_of,
    record,
    recorded,
)
from nextscale.jobs.reinforce.judge_identity import addresses, identity, record_judge_urls
from nextscale.jobs.reinforce.policy import Weights, snapshot, trained, with_weights
from nextscale.jobs.reinforce.prompts import Prompt, open_picture, read_prompts
from nextscale.jobs.reinforce.reliability import report_reliability
from nextscale.jobs.reinforce.reward_encoders import RewardEncoders, find_semantic_encoder
from nextscale.jobs.reinforce.rewards import Judge, Pictures, Score, open_judge, score, try_judge
from nextscale.jobs.reinforce.settings import USED_IMAGES, PluginReward, ReinforceSettings, Reward, TextReward
from nextscale.jobs.train.loader import PackOrder
from nextscale.model.inference.generator import Ask, Generator
from nextscale.model.prompts.placeholders import IMAGE_MARK
from nextscale.model.scales import nearest
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.sequence.layout import ImagePart


class Rollouts:
    """One worker's source of scored GRPO groups. All workers must call its methods together."""

    def __init__(self, world: World, task: Task[ReinforceSettings], generator: Generator) -> None:
        self._world, self._task, self._generator = world, task, generator
        self._section = section = task.settings.reinforcement
        self._actors: Actors | None = None
        self._panel = Panel(section)
        self._judges: dict[str, Judge] = {}
        self._encoders = RewardEncoders()
        if not section.rollout_actors:
            self._require_gpu_to_share()
            runner = Runner("cpu" if task.inference.device == "cpu" else world.device.type, task.inference)
            self._encoders = RewardEncoders(runner, find_semantic_encoder(task.settings, task.inputs))
            self._judges = {
                n: open_judge(n, one, task.settings.vlm, runner, self._encoders)
                for n, one in section.rewards.items()
            }
        elif world.rank == 0:
            self._actors = Actors(task, world.device.type, generator.transformer.lm_head.weight.dtype)
        self._threads = ThreadPoolExecutor(
            2 * section.rollout_actors + section.reward_actors * len(section.rewards)
        )
        self._drawing = ThreadPoolExecutor(max(1, section.rollout_actors))
        """The threads that wait for batches of several groups, so that scoring never queues behind them."""
        self._weights: dict[int, Weights] = {}
        """Snapshots of the weights at the start of each round, kept while later rounds sample with them."""
        self._ordered: dict[int, list[Future[Group]]] = {}
        self.prompts: list[Prompt] = []
        self.sync_seconds = 0.0
        """The seconds spent in the last round on copying the weights and sending them to the actors."""

    def _require_gpu_to_share(self) -> None:
        for name, reward in self._section.rewards.items():
            if isinstance(reward, PluginReward) and reward.gpus and self._world.device.type != "cuda":
                what, where = "asks for a GPU, and the workers have none", f"reinforcement.rewards.{name}"
                raise UserError(what, where, "Set `gpus: 0`, or `rollout_actors` to score in actors")

    def prepare(self) -> None:
        """Load the prompts, test the reward models, and keep the prompts that a weighted reward can score.

        Raises:
            SharedError: a prompt cannot be used for generation, or a reward model does not answer.
        """
        self.prompts = self._world.on_first(self._usable_prompts)

    def _usable_prompts(self) -> list[Prompt]:
        self._require_scales()
        prompts = read_prompts(self._task.settings, self._task.seed, self._task.inputs, self._task.ancestors)
        for prompt in prompts:
            self._require_prompt_fits(prompt)
        self._record_used_images(prompts)
        usable: set[int] = set()
        for name, reward in self._section.rewards.items():
            ask = self._actors.try_judge if self._actors else partial(try_judge, self._judges[name])
            self._world.log(f"reward {name} is {identity(reward, self._task.settings.vlm)}")
            known, lines = ask(name, prompts)
            for line in lines:
                self._world.log(line)
            usable |= {number for number, knows in enumerate(known) if knows and reward.weight}
        record_judge_urls(self._task.output, addresses(self._section, self._task.settings.vlm))
        if len(usable) < len(prompts):
            self._world.log(f"{len(prompts) - len(usable)} prompts are skipped: no reward can score them")
        prompts = [prompts[number] for number in sorted(usable)]
        if self._generator.small_decoder is not None:
            self._world.log("rollouts use the small decoder; evaluations use the published decoder")
        if self._section.reliability_groups:
            for line in report_reliability(
                self._generator, self._section, prompts, self._task.seed, self._score
            ):
                self._world.log(line)
        return prompts

    def _score(self, name: str, prompt: Prompt, images: Pictures) -> list[Score] | None:
        if self._actors:
            return self._actors.score(name, prompt, images)
        return score(self._judges[name], prompt, images)

    def _record_used_images(self, prompts: list[Prompt]) -> None:
        """Store the ids of the curated images behind the prompts, for `nextscale trace` and `forget`."""
        used = (
            one for prompt in prompts for some in (prompt.references, *prompt.classes[:1]) for one in some
        )
        if ids := sorted({parse_id(one.real.sample_id) for one in used}):
            table = pa.table({"sample_id": pa.array(ids, pa.uint64())})
            Output(self._task.output).publish_table(USED_IMAGES, table)
            self._world.log(f"curated captions that serve as prompts: {len(prompts):,}")

    def _require_scales(self) -> None:
        most = max(0, min(len(one.grids) for one in self._generator.schedules) - self._section.scales)
        if self._section.sampling.skipped_scales > most:
            what = f"would skip some of the {self._section.scales} scales that are trained"
            raise UserError(what, "reinforcement.sampling.skipped_scales", f"Give at most {most}")

    def _require_prompt_fits(self, prompt: Prompt) -> None:
        """Check that a prompt fits in the context and has enough images, so that it cannot fail at its step.

        The check uses blank codes, and encodes no image.
        """
        generator, where = self._generator, f"reinforcement.prompts, {prompt.text[:60]!r}"
        if prompt.text.count(IMAGE_MARK) > len(prompt.images):
            raise UserError(f"more {IMAGE_MARK} placeholders than images", where, "Correct or remove it")
        schedules = [nearest(generator.schedules, *open_picture(image).size) for image in prompt.images]
        zeros = {one: np.zeros(one.tokens, np.int64) for one in schedules}
        blank = [ImagePart(one, zeros[one], zeros[one], loss=False) for one in schedules]
        context = [*blank, *generator.context(Ask(prompt.text.replace(IMAGE_MARK, " ")))]
        request = Request(seed=0, context=context, schedule=[generator.schedule, *schedules][-1])
        try:
            request.capacity(generator.transformer.config)
        except ValueError as error:
            raise UserError(str(error), where, "Correct or remove it") from error

    def groups(self, number: int) -> list[Group]:
        """Return this worker's scored groups for round `number`.

        The model must already have been trained on all earlier rounds.

        Raises:
            SharedError: the actors cannot generate the groups.
        """
        world, lag, model = self._world, self._section.lag, self._generator.transformer
        start, version = time.monotonic(), max(0, number - lag)
        if lag or self._actors:
            self._weights[number] = snapshot(model)
        self.sync_seconds = time.monotonic() - start
        mine = slice(world.rank, None, world.size)
        if self._section.rollout_actors:
            found = world.on_first(partial(self._from_actors, number))[mine]
        else:
            with with_weights(model, self._weights[version]) if lag else nullcontext():
                found = self._from_own_model(list(self._orders(number, mine)), version)
        self._weights.pop(number - lag, None)
        return found

    def _orders(self, number: int, share: slice = slice(None)) -> Iterator[Order]:
        """Yield a generation request for each prompt of rollout round `number`, or for the slice `share`.

        The prompts are reshuffled every epoch.
        """
        seed = self._task.seed
        slots = PackOrder(len(self.prompts), self._section.prompts_per_step, 1, seed).slots(number, 0)
        for place, slot in list(enumerate(slots))[share]:
            yield order_of(self._generator, self.prompts[slot.pack], seed, number, place)

    def _from_own_model(self, orders: Sequence[Order], version: int) -> list[Group]:
        """Load the stored groups, and generate, score and store the others."""
        stored = [recorded(self._task.output, order) for order in orders]
        missing = [order for order, group in zip(orders, stored, strict=True) if group is None]
        scored = self._draw_and_score(missing)
        return [
            group or self._create_group(order, version, lambda _: next(scored))
            for order, group in zip(orders, stored, strict=True)
        ]

    def _draw_and_score(self, orders: Sequence[Order]) -> Iterator[Group]:
        """Yield the scored group of each order. A batch's first group gets the time of the shared work."""
        remaining, start = iter(orders), time.monotonic()
        for batch in draw_batches(self._generator, self._section, orders):
            if self._world.device.type == "cuda" and any(
                map(_has_own_gpu_memory, self._section.rewards.values())
            ):
                torch.cuda.empty_cache()  # The rollouts may have filled the GPU.
            middle = time.monotonic()
            if len(batch) > 1:
                self._encoders.embed_ahead([image for _, images in batch for image in images])
            for (drawn, images), order in zip(batch, remaining, strict=False):
                group = self._panel.judge(
                    order, drawn, partial(self._score, prompt=order.prompt, images=images)
                )
                yield replace(group, seconds={"rollout": middle - start, "reward": time.monotonic() - middle})
                start = middle = time.monotonic()

    def _from_actors(self, number: int) -> list[Group]:
        """Return the scored GRPO groups of rollout round `number`, once the Ray actors have generated them.

        Later rounds whose sampling weights are already known are submitted to the actors too.
        """
        assert self._actors is not None
        section = self._section
        for ahead in range(number, min(number + section.lag + 1, section.steps // section.updates)):
            if ahead not in self._ordered:
                start, version = time.monotonic(), max(0, ahead - section.lag)
                weights = publish(self._weights[version], version * section.updates)
                self.sync_seconds += time.monotonic() - start
                orders = list(self._orders(ahead))
                shared = self._submit_shared_batches(self._actors, orders, weights)
                make = partial(self._actors.group, weights=weights, shared=shared)
                self._ordered[ahead] = [
                    self._threads.submit(self._load_or_create_group, order, version, make) for order in orders
                ]
        return [group.result() for group in self._ordered.pop(number)]

    def _submit_shared_batches(
        self, actors: Actors, orders: Sequence[Order], weights: Published
    ) -> SharedBatches:
        """Divide the groups that are not stored among the actors, if an actor can take several at once."""
        if (most := actors.count_groups_at_once(orders)) == 1:
            return {}
        missing = [order for order in orders if recorded(self._task.output, order) is None]
        size = max(1, min(most, math.ceil(len(missing) / self._section.rollout_actors)))
        shared: SharedBatches = {}
        for start in range(0, len(missing), size):
            batch = missing[start : start + size]
            future = self._drawing.submit(actors.draw_together, batch, weights)
            shared |= {order.name: future for order in batch}
        return shared

    def _load_or_create_group(self, order: Order, version: int, make: Callable[[Order], Group]) -> Group:
        """Load the scored GRPO group that `order` requests. If none is stored, `make` and store it."""
        return recorded(self._task.output, order) or self._create_group(order, version, make)

    def _create_group(self, order: Order, version: int, make: Callable[[Order], Group]) -> Group:
        group = make(order)
        try:
            record(self._task.output, group, version * self._section.updates)
        except UserError as error:  # such as a full disk
            group.problems.append(
                f"{error}. Training continues, but a later run would query the reward models again"
            )
        return group

    def tensors(self) -> Iterator[tuple[str, Tensor]]:
        """Yield, for a checkpoint, the snapshots of earlier weights that the next rounds will sample with."""
        for version, weights in self._weights.items():
            yield from ((f"{name}/round-{version}", weight.float()) for name, weight in weights.items())

    def restore(self, tensors: Mapping[str, Tensor], number: int) -> None:
        """Restore the snapshots of earlier weights from a checkpoint, to resume at round `number`."""
        own = trained(self._generator.transformer)
        for version in range(max(0, number - self._section.lag), number):
            shapes = {f"{name}/round-{version}": weight.shape for name, weight in own.items()}
            read = zip(own, self._world.read_once(tensors, shapes), strict=True)
            self._weights[version] = {name: weight.to("cpu", own[name].dtype) for name, (_, weight) in read}

    def close(self) -> None:
        """Stop the actors and the reward plug-ins, and cancel the threads that wait for them."""
        self._judges.clear()  # this ends the plug-ins' processes
        self._encoders = RewardEncoders()
        if self._actors:
            self._actors.close()
        self._drawing.shutdown(cancel_futures=True)
        self._threads.shutdown(cancel_futures=True)


def _has_own_gpu_memory(reward: Reward) -> bool:
    """Return whether a reward allocates GPU memory outside this process's torch, as a plug-in and OCR do."""
    return isinstance(reward, TextReward) or (isinstance(reward, PluginReward) and reward.gpus > 0)
