"""Rollout and reward actors on Ray. They keep nothing that matters, so one that dies is simply replaced.

Every request names the weights to draw with. An actor that has others fetches them from Ray's object store,
and proves by checksums that its model now holds them. Pictures go from actor to actor through the same store.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from dataclasses import dataclass, replace
from queue import SimpleQueue
from typing import Any

import ray
import torch
from PIL import Image
from ray.exceptions import GetTimeoutError, ObjectLostError, OutOfMemoryError, RayActorError, RayTaskError
from safetensors.torch import load, save

from nextscale.infra.errors import UserError
from nextscale.infra.local_ray import capacity, ensure_ray
from nextscale.jobs.reinforce.groups import Drawn, Group, Order, Panel, draw
from nextscale.jobs.reinforce.policy import Weights, assign, checksums, start_generator, trained
from nextscale.jobs.reinforce.prompts import Prompt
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
    _reward_gpus,
    _with_networks,
)
from nextscale.jobs.runtime.batch_runner import ON_CPU, Runner
from nextscale.jobs.train.loop import Task

ATTEMPTS = 4
"""Actors that one request may lose before it is given up."""

PATIENCE_SECONDS = 900
"""For an actor to find room and load its models, or to draw a group."""

_MAKE_ROOM = "Check that the cluster has enough GPUs and memory, then run the same command again"

BUCKET_BYTES = 2**29
"""Weights travel in pieces of about this size, so that an actor never holds a second copy of them all."""


@dataclass(frozen=True)
class Published:
    """The weights of a step, in Ray's object store."""

    step: int
    buckets: list[ray.ObjectRef]
    checksums: dict[str, int]


def publish(weights: Weights, step: int) -> Published:
    """Put the weights after some steps where all actors can fetch them."""
    buckets: list[Weights] = [{}]
    for name, weight in weights.items():
        if sum(one.nbytes for one in buckets[-1].values()) >= BUCKET_BYTES:
            buckets.append({})
        buckets[-1][name] = weight
    return Published(step, [ray.put(save(bucket)) for bucket in buckets], checksums(weights))


class RolloutActor:
    """Draws groups with the weights that each request names."""

    def load(self, task: Task[ReinforceSettings], device: str, dtype: torch.dtype) -> None:
        """Load the models that the training starts from."""
        self._section = task.settings.reinforcement
        torch.set_num_threads(self._section.threads)
        self._generator = start_generator(task, device, dtype)
        self._step = -1

    def draw(
        self, order: Order, weights: Published
    ) -> tuple[tuple[Drawn, dict[str, float]], list[Image.Image]]:
        """A group's codes with the seconds that they took, and its pictures."""
        start = time.monotonic()
        if weights.step != self._step:
            self._sync(weights)
        synced = time.monotonic()
        drawn, pictures = draw(self._generator, self._section, order)
        return (drawn, {"sync": synced - start, "rollout": time.monotonic() - synced}), pictures

    def _sync(self, weights: Published) -> None:
        model, self._step = self._generator.transformer, -1
        for bucket in weights.buckets:
            assign(model, load(ray.get(bucket)))
        if stale := sorted(checksums(trained(model)).items() ^ weights.checksums.items()):
            what = f"{stale[0][0]} differs between a rollout actor and the trainer after step {weights.step}"
            raise UserError(what, "training/rl", "Check that all machines run the same version of nextscale")
        self._step = weights.step


class RewardActor:
    """Holds the judge of one reward."""

    def load(self, settings: ReinforceSettings, name: str, runner: Runner = ON_CPU) -> None:
        """Load the judge."""
        torch.set_num_threads(settings.reinforcement.threads)
        self._judge = open_judge(name, settings.reinforcement.rewards[name], settings.vlm, runner)

    def ask(self, question: Callable[..., Any], *arguments: Any) -> tuple[Any, float]:
        """The result of a function of the judge, and its seconds."""
        start = time.monotonic()
        return question(self._judge, *arguments), time.monotonic() - start


class _LostError(UserError):
    """No actor has answered a request."""


class _Pool:
    """Equal actors, each of which serves one thread at a time."""

    def __init__(self, name: str, kind: type, count: int, gpus: float, *arguments: Any) -> None:
        # They reserve no cores, or a laptop could not start them all. Spreading also takes them out of the
        # placement group of Ray Train's workers, which has no room for them.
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
        """What `request` gets from a free actor. One that dies, fails or times out is replaced.

        Raises:
            _LostError: the request has timed out `timeouts` times, or has cost too many actors.
        """
        for _ in range(ATTEMPTS):
            number = self._take()
            actor, loaded = self._actors[number]
            try:
                ray.get(loaded)
                return request(actor)
            except (RayTaskError, RayActorError, OutOfMemoryError, GetTimeoutError) as error:
                why = _why(error)
                timeouts -= isinstance(error, GetTimeoutError)
                ray.kill(actor)
                if self._closed:
                    raise CancelledError from error  # no missing reward, and not to be recorded as one
                self._actors[number] = self._start()
            finally:
                self._free.put(number)
            log(f"a {self._name} {why}; a new one takes its place")
            if not timeouts:
                break
        raise _LostError(f"the {self._name} {why}", "training/rl", _MAKE_ROOM)

    def _take(self) -> int:
        """Wait for a free actor that has started. While some find no room, the others do their work."""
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
        """End all actors; open requests fail."""
        self._closed = True
        for actor, _ in self._actors:
            ray.kill(actor)


def _why(error: Exception) -> str:
    """What happened to an actor. Raises the errors that a new one would meet, too."""
    if not isinstance(error, RayTaskError):
        return "timed out" if isinstance(error, GetTimeoutError) else "died"
    if isinstance(error.cause, UserError | ObjectLostError):
        raise error.cause from error
    return f"failed with {error.cause!r:.200}"


class Actors:
    """All actors of a training. They end with the process that started them, however that ends."""

    def __init__(self, task: Task[ReinforceSettings], device: str, dtype: torch.dtype) -> None:
        ensure_ray()
        self._section = section = task.settings.reinforcement
        self._panel = Panel(section)
        count, gpus = section.rollout_actors, int(device == "cuda")
        if (needed := _reward_gpus(section)) > (found := capacity("GPU")):  # Ray would wait for more
            what = f"the reward actors ask for {needed:g} GPUs, and there are {found:g}"
            raise UserError(what, "reinforcement.rewards", "Lower `gpus`, or `reward_actors`")
        self._rollouts = _Pool("rollout actor", RolloutActor, count, gpus, task, device, dtype)
        shares = _gpus_of_rewards(section, task.inference, found if gpus else 0)
        self._without_gpu = {
            name for name in _with_networks(section, task.inference) if gpus and not shares[name]
        }
        self._rewards = {
            name: _Pool(
                f"reward actor of {name}",
                RewardActor,
                section.reward_actors,
                shares[name],
                task.settings,
                name,
                Runner("cuda" if shares[name] else "cpu", task.inference),
            )
            for name in section.rewards
        }

    def try_judge(self, name: str, prompts: Sequence[Prompt]) -> tuple[list[bool], list[str]]:
        """`try_judge` in an actor."""
        lines: list[str] = []
        if name in self._without_gpu:
            lines.append(f"reward {name} runs on CPUs: workers and rollout actors leave it no GPU")
        (known, said), _ = self._ask(name, PATIENCE_SECONDS, lines, try_judge, name, prompts)
        return known, [*lines, *said]

    def group(self, order: Order, weights: Published) -> Group:
        """Have a group drawn and judged; any number of threads may do so at once.

        Raises:
            UserError: no actor could draw it.
        """
        try:
            return self._group(order, weights)
        except ObjectLostError:  # the pictures went down with their node
            return self._group(order, weights)

    def _group(self, order: Order, weights: Published) -> Group:
        def request(actor: Any) -> Any:
            codes, pictures = actor.draw.options(num_returns=2).remote(order, weights)
            return ray.get(codes, timeout=PATIENCE_SECONDS), pictures

        lines: list[str] = []
        (drawn, seconds), pictures = self._rollouts.call(request, lines.append, timeouts=2)
        seconds["reward"] = 0.0

        def ask(name: str) -> list[Score] | None:
            scores: list[Score] | None
            try:
                timeout = self._section.rewards[name].timeout
                scores, taken = self._ask(name, timeout, lines, score, order.prompt, pictures)
            except _LostError as error:
                return missing(error.what, drawn.codes_GCN[..., 0].size)
            seconds["reward"] += taken
            return scores

        group = self._panel.judge(order, drawn, ask)
        return replace(group, problems=[*lines, *group.problems], seconds=seconds)

    def _ask(self, name: str, timeout: float, lines: list[str], *question: Any) -> Any:
        # A plug-in is timed call by call in its actor, which then knows the line at which it hangs.
        limit = None if isinstance(self._section.rewards[name], PluginReward) else timeout
        return self._rewards[name].call(
            lambda actor: ray.get(actor.ask.remote(*question), timeout=limit), lines.append
        )

    def close(self) -> None:
        """End all actors."""
        for pool in (self._rollouts, *self._rewards.values()):
            pool.close()
