"""Run rollouts and reward models on Ray actors.

The actors hold no state that matters, so an actor that dies is simply replaced. Every request specifies the
weights to sample with. An actor that has other weights fetches the right ones from Ray's object store, and
verifies them with checksums. Images pass from the rollout actors to the reward actors through the same store.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError, Future
from dataclasses import dataclass, replace
from queue import SimpleQueue
from typing import Any

import ray
import torch
from PIL import Image
from ray.exceptions import GetTimeoutError, ObjectLostError, OutOfMemoryError, RayActorError, RayTaskError
from safetensors.torch import load, save

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import raise_if_disk_full
from nextscale.infra.launching.local_ray import capacity, ensure_ray
from nextscale.jobs.common.formats.tar_index import DamagedTarError
from nextscale.jobs.common.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.reinforce.groups import (
    Drawn,
    Group,
    Order,
    Panel,
    count_groups_at_once,
    draw,
    draw_groups,
)
from nextscale.jobs.reinforce.policy import Weights, assign, checksums, start_generator, trained
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.reward_encoders import RewardEncoders, find_semantic_encoder
from nextscale.jobs.reinforce.rewards import (
    Score,
    missing,
    open_judge,
    score,
    try_judge,
)
from nextscale.jobs.reinforce.settings import (
    PluginReward,
    ReinforceSettings,
    _gpus_of_rewards,
    _may_load_onto_gpu,
    _reward_gpus,
    _rewards_with_networks,
)

ATTEMPTS = 4
"""The maximum number of actors on which one request is tried before it fails."""

PATIENCE_SECONDS = 900
"""The time limit for an actor to be scheduled and load its models, or to generate one group."""

_MAKE_ROOM = "Check that the cluster has enough GPUs and memory, then run the same command again"

BUCKET_BYTES = 2**29
"""The approximate size of the pieces in which weights are sent to the actors.

Sending pieces means that an actor never holds a second copy of all weights.
"""

Rollout = tuple[Drawn, dict[str, float], list[str], ray.ObjectRef]
"""A group that is not scored yet: its codes, its seconds by phase, lines for the log, and its images."""

SharedBatches = dict[str, Future[dict[str, Rollout]]]
"""The pending results of `Actors.draw_together`, by the name of each order that they answer."""


@dataclass(frozen=True)
class Published:
    """The trainable weights after a training step, as references into Ray's object store with checksums."""

    step: int
    buckets: list[ray.ObjectRef]
    checksums: dict[str, int]


def publish(weights: Weights, step: int) -> Published:
    """Put the weights of a training step into Ray's object store, where all actors can fetch them."""
    buckets: list[Weights] = [{}]
    for name, weight in weights.items():
        if sum(one.nbytes for one in buckets[-1].values()) >= BUCKET_BYTES:
            buckets.append({})
        buckets[-1][name] = weight
    return Published(step, [ray.put(save(bucket)) for bucket in buckets], checksums(weights))


class RolloutActor:
    """A Ray actor that generates groups of samples, with the weights that each request specifies."""

    def load(self, task: Task[ReinforceSettings], device: str, dtype: torch.dtype) -> None:
        """Load the initial policy and its tokenizers."""
        self._section = task.settings.reinforcement
        torch.set_num_threads(self._section.threads)
        self._generator = start_generator(task, device, dtype)
        self._step = -1

    def draw(
        self, order: Order, weights: Published
    ) -> tuple[tuple[Drawn, dict[str, float]], list[Image.Image]]:
        """Switch to the given weights if necessary, and generate a group of samples.

        Return the codes together with the seconds spent on syncing and sampling, and separately the images.
        """
        start = time.monotonic()
        if weights.step != self._step:
            self._sync(weights)
        synced = time.monotonic()
        drawn, pictures = draw(self._generator, self._section, order)
        return (drawn, {"sync": synced - start, "rollout": time.monotonic() - synced}), pictures

    def draw_together(self, orders: Sequence[Order], weights: Published) -> tuple[Any, ...]:
        """Do what `draw` does for several groups in shared batches.

        Return the codes of all groups together with the seconds, and then the images of each group.
        """
        start = time.monotonic()
        if weights.step != self._step:
            self._sync(weights)
        synced = time.monotonic()
        drawn, pictures = zip(*draw_groups(self._generator, self._section, orders), strict=True)
        return (drawn, {"sync": synced - start, "rollout": time.monotonic() - synced}), *pictures

    def count_groups_at_once(self, orders: Sequence[Order]) -> int:
        """Return how many groups like these fit into this actor's memory together."""
        return count_groups_at_once(self._generator, self._section, orders)

    def _sync(self, weights: Published) -> None:
        model, self._step = self._generator.transformer, -1
        for bucket in weights.buckets:
            assign(model, load(ray.get(bucket)))
        if stale := sorted(checksums(trained(model)).items() ^ weights.checksums.items()):
            what = f"{stale[0][0]} differs between a rollout actor and the trainer after step {weights.step}"
            raise UserError(what, "training/rl", "Check that all machines run the same version of nextscale")
        self._step = weights.step


class RewardActor:
    """A Ray actor that holds one reward model."""

    def load(
        self, settings: ReinforceSettings, name: str, runner: Runner = ON_CPU, semantic: str | None = None
    ) -> None:
        """Load the reward model that has this name in the recipe.

        `semantic` is the name or folder of the project's semantic encoder, if a reward uses that encoder.
        """
        torch.set_num_threads(settings.reinforcement.threads)
        reward, encoders = settings.reinforcement.rewards[name], RewardEncoders(runner, semantic)
        self._judge = open_judge(name, reward, settings.vlm, runner, encoders)

    def ask(self, question: Callable[..., Any], *arguments: Any) -> tuple[Any, float]:
        """Call `question` with the reward model and the arguments. Return its result and its duration."""
        start = time.monotonic()
        return question(self._judge, *arguments), time.monotonic() - start


class _LostError(UserError):
    """The error for a request that no actor answered, despite retries."""


class _Pool:
    """A pool of identical Ray actors, each of which serves one calling thread at a time."""

    def __init__(self, name: str, kind: type, count: int, gpus: float, *arguments: Any) -> None:
        # The actors reserve no cores, because otherwise a laptop could not start them all. SPREAD also takes
        # them out of the placement group of Ray Train's workers, which has no resources for them.
        self._kind = ray.remote(num_cpus=0, num_gpus=gpus, scheduling_strategy="SPREAD")(kind)
        self._name, self._arguments, self._closed = name, arguments, False
        self._actors = [self._start() for _ in range(count)]
        self._free: SimpleQueue[int] = SimpleQueue()
        for number in range(count):
            self._free.put(number)

    def _start(self) -> tuple[Any, ray.ObjectRef]:
        actor = self._kind.remote()
        return actor, actor.load.remote(*self._arguments)

    def call(self, request: Callable[[Any], Any], log: Callable[[str], None], timeouts: int = 1) -> Any:
        """Call `request` with a free actor, and return its result.

        An actor that dies, fails or times out is replaced, and the request is retried.

        Raises:
            _LostError: the request has timed out `timeouts` times, or has failed on too many actors.
            UserError: the disk is full or a tar is damaged, so another actor would fail too.
        """
        for _ in range(ATTEMPTS):
            number = self._take()
            actor, loaded = self._actors[number]
            try:
                ray.get(loaded)
                return request(actor)
            except (RayTaskError, RayActorError, OutOfMemoryError, GetTimeoutError) as error:
                raise_if_disk_full(error)
                if isinstance(error, RayTaskError) and isinstance(error.cause, DamagedTarError):
                    raise error.cause from None
                why = _describe_failure(error)
                timeouts -= isinstance(error, GetTimeoutError)
                ray.kill(actor)
                if self._closed:
                    # The pool was shut down, which must not be recorded as a missing reward.
                    raise CancelledError from error
                self._actors[number] = self._start()
            finally:
                self._free.put(number)
            log(f"a {self._name} {why}; a new one takes its place")
            if not timeouts:
                break
        raise _LostError(f"the {self._name} {why}", "training/rl", _MAKE_ROOM)

    def _take(self) -> int:
        """Wait for a free actor that has finished loading, and return its index.

        While some actors cannot be scheduled, the others do their work.
        """
        deadline = time.monotonic() + PATIENCE_SECONDS
        while not self._closed:
            number = self._free.get()
            if ray.wait([self._actors[number][1]], timeout=0.05)[0]:
                return number
            self._free.put(number)
            if time.monotonic() > deadline and not ray.wait([one for _, one in self._actors], timeout=0)[0]:
                raise UserError(f"no {self._name} started in {PATIENCE_SECONDS} s", "training/rl", _MAKE_ROOM)
        raise CancelledError

    def close(self) -> None:
        """Kill all actors of the pool, which makes pending requests fail."""
        self._closed = True
        for actor, _ in self._actors:
            ray.kill(actor)


def _describe_failure(error: Exception) -> str:
    """Describe an actor's failure for the log. Re-raise errors that a new actor would also run into."""
    if not isinstance(error, RayTaskError):
        return "timed out" if isinstance(error, GetTimeoutError) else "died"
    if isinstance(error.cause, UserError | ObjectLostError):
        raise error.cause from error
    return f"failed with {error.cause!r:.200}"


class Actors:
    """The pools of rollout and reward actors of one training.

    The actors end with the process that started them, however that process ends.
    """

    def __init__(self, task: Task[ReinforceSettings], device: str, dtype: torch.dtype) -> None:
        ensure_ray()
        self._section = section = task.settings.reinforcement
        self._panel = Panel(section)
        count, gpus = section.rollout_actors, int(device == "cuda")
        self._groups_at_once = None if gpus else 1
        # Fail now, because Ray would wait indefinitely for more GPUs.
        if (needed := _reward_gpus(section, task.settings.vlm)) > (found := capacity("GPU")):
            what = f"the reward actors ask for {needed:g} GPUs, and there are {found:g}"
            raise UserError(what, "reinforcement.rewards", "Lower `gpus`, or `reward_actors`")
        self._rollouts = _Pool("rollout actor", RolloutActor, count, gpus, task, device, dtype)
        shares = _gpus_of_rewards(section, task.inference, found if gpus else 0, task.settings.vlm)
        with_networks = _rewards_with_networks(section, task.inference, _may_load_onto_gpu(task.settings.vlm))
        self._without_gpu = {name for name in with_networks if gpus and not shares[name]}
        self._rewards = {
            name: _Pool(
                f"reward actor of {name}",
                RewardActor,
                section.reward_actors,
                shares[name],
                task.settings,
                name,
                Runner("cuda" if shares[name] else "cpu", task.inference),
                find_semantic_encoder(task.settings, task.inputs),
            )
            for name in section.rewards
        }

    def try_judge(self, name: str, prompts: Sequence[Prompt]) -> tuple[list[bool], list[str]]:
        """Test a reward model in its actor. Return which prompts it can score, and lines for the log."""
        lines: list[str] = []
        if name in self._without_gpu:
            lines.append(f"reward {name} runs on CPUs: workers and rollout actors leave it no GPU")
        (known, said), _ = self._ask(name, PATIENCE_SECONDS, lines, try_judge, name, prompts)
        return known, [*lines, *said]

    def score(self, name: str, prompt: Prompt, images: Sequence[Image.Image]) -> list[Score] | None:
        """Score images in a reward's actor. Return None if the reward cannot score the prompt."""
        try:
            timeout = self._section.rewards[name].timeout
            scores: list[Score] | None = self._ask(name, timeout, [], score, prompt, images)[0]
        except _LostError as error:
            return missing(error.what, len(images))
        return scores

    def count_groups_at_once(self, orders: Sequence[Order]) -> int:
        """Return how many groups a rollout actor generates at once. Only the first call asks an actor."""
        if self._groups_at_once is None:
            self._groups_at_once = self._rollouts.call(
                lambda actor: ray.get(actor.count_groups_at_once.remote(orders), timeout=PATIENCE_SECONDS),
                lambda _line: None,
            )
        return self._groups_at_once or 1

    def draw_together(self, orders: Sequence[Order], weights: Published) -> dict[str, Rollout]:
        """Generate several groups on one rollout actor, and return them by name. This is thread-safe.

        Raises:
            UserError: no actor could generate the groups.
        """

        def request(actor: Any) -> Any:
            codes, *pictures = actor.draw_together.options(num_returns=1 + len(orders)).remote(
                orders, weights
            )
            return ray.get(codes, timeout=PATIENCE_SECONDS * len(orders)), pictures

        lines: list[str] = []
        (drawn, seconds), pictures = self._rollouts.call(request, lines.append, timeouts=2)
        each = {phase: taken / len(orders) for phase, taken in seconds.items()}
        return {
            order.name: (drawn[number], each.copy(), [] if number else lines, pictures[number])
            for number, order in enumerate(orders)
        }

    def group(self, order: Order, weights: Published, shared: SharedBatches | None = None) -> Group:
        """Generate a group on a rollout actor, and score it on the reward actors. This is thread-safe.

        If `shared` has the group, its rollouts are taken from there.

        Raises:
            UserError: no actor could generate the group.
        """
        try:
            if shared and order.name in shared:
                return self._score_group(order, *shared[order.name].result()[order.name])
            return self._score_group(order, *self._draw_alone(order, weights))
        except ObjectLostError:  # the images were lost with their node
            return self._score_group(order, *self._draw_alone(order, weights))

    def _draw_alone(self, order: Order, weights: Published) -> Rollout:
        def request(actor: Any) -> Any:
            codes, pictures = actor.draw.options(num_returns=2).remote(order, weights)
            return ray.get(codes, timeout=PATIENCE_SECONDS), pictures

        lines: list[str] = []
        (drawn, seconds), pictures = self._rollouts.call(request, lines.append, timeouts=2)
        return drawn, seconds, lines, pictures

    def _score_group(
        self, order: Order, drawn: Drawn, seconds: dict[str, float], lines: list[str], pictures: ray.ObjectRef
    ) -> Group:
        seconds["reward"] = 0.0

        def ask(name: str) -> list[Score] | None:
            try:
                timeout = self._section.rewards[name].timeout
                answer: tuple[list[Score] | None, float] = self._ask(
                    name, timeout, lines, score, order.prompt, pictures
                )
            except _LostError as error:
                return missing(error.what, drawn.codes_GCN[..., 0].size)
            scores, taken = answer
            seconds["reward"] += taken
            return scores

        group = self._panel.judge(order, drawn, ask)
        return replace(group, problems=[*lines, *group.problems], seconds=seconds)

    def _ask(self, name: str, timeout: float, lines: list[str], *question: Any) -> Any:
        # A plug-in's actor times each call itself, so that it can report the line at which the plug-in hangs.
        limit = None if isinstance(self._section.rewards[name], PluginReward) else timeout
        return self._rewards[name].call(
            lambda actor: ray.get(actor.ask.remote(*question), timeout=limit), lines.append
        )

    def close(self) -> None:
        """Kill all rollout and reward actors."""
        for pool in (self._rollouts, *self._rewards.values()):
            pool.close()
