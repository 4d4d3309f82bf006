"""Run a training loop on Ray Train workers, or in the calling process.

Ray Train starts the workers and connects them. If a worker fails or all workers hang, as many workers as the
cluster has resources for are started again, and the loop resumes from its own checkpoints. The loop's
progress and logs reach the calling process through a queue.
"""

from __future__ import annotations

import os
import pickle
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

import fsspec
import torch
from pyarrow.fs import FSSpecHandler, PyFileSystem

from nextscale.infra.errors import StoppedError, UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk, find_full_disk, raise_if_disk_full
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError, is_out_of_memory, oom_kills
from nextscale.infra.job import Resources
from nextscale.infra.launching.local_ray import ensure_ray, has_lost_own_ray, keep_ray_logs
from nextscale.infra.preflight import require_version
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.tar_index import DamagedTarError
from nextscale.jobs.common.training.launching.fallbacks import CompilerError, FallibleLoop
from nextscale.jobs.common.training.launching.out_of_memory import Advice, explain_out_of_memory, more_memory
from nextscale.jobs.common.training.launching.stopping import StopRequest, stop_on_signals
from nextscale.jobs.common.training.process_group import Ending, Log, PastMetrics, Pause, Samples, World
from nextscale.jobs.common.training.reporting.display import open_display

if TYPE_CHECKING:
    from ray.actor import ActorHandle
    from ray.train import ScalingConfig
    from ray.util.queue import Queue

T = TypeVar("T")
Loop = Callable[[World, T], Ending]
"""A training loop function. It is restarted on new workers after any exception that a restart could cure."""

RESTARTS = 3
"""The number of consecutive worker failures, such as lost nodes, that a run survives without progressing."""

SILENCE_SECONDS = 1800
"""The number of seconds without any report after which the workers count as hung.

A step, loading a model and compiling kernels all take less time than this.
"""

ROOM_SECONDS = 30
"""The number of seconds to wait for more resources before starting with fewer workers than the cluster fits.

Lost workers take a while to release their resources, and lost nodes may come back.
"""

_ENDED_BY_RAY = "running low on memory"
"""The text in an actor's cause of death which shows that Ray's memory monitor killed the actor."""

_POLL_SECONDS = 0.2
_RECENT_POLLS = 600
"""The number of polls during which a kernel OOM kill is taken as the cause of a worker's death.

An older kill is assumed to have hit an unrelated process.
"""
_POLLS_PER_REQUEST = 25
"""The number of polls between resource requests to Ray's autoscaler.

The request must be repeated, because other parts of Ray overwrite it with their own every 20 seconds.
"""


@dataclass(frozen=True)
class Team:
    """The workers that a training requests: their minimum and maximum number, and the GPUs of each."""

    least: int
    most: int
    gpus: float
    """The number of GPUs per worker."""

    def scaling(self, cores: float) -> ScalingConfig:
        """Build Ray Train's `ScalingConfig` for the maximum number of workers, given the cluster's CPUs."""
        from ray.train import ScalingConfig

        # Request one core per worker, or a fraction of one if cores are scarce, so that the run can start.
        share = {"CPU": min(1.0, cores / self.least)} | ({"GPU": self.gpus} if self.gpus else {})
        return ScalingConfig(num_workers=self.most, use_gpu=bool(self.gpus), resources_per_worker=share)


def run_loop[T](
    loop: Loop[T],
    task: T,
    workers: int,
    resources: Resources,
    output: str,
    report: Reporter,
    min_workers: int | None = None,
    spare_gpus: int = 0,
    less_memory: Advice = more_memory,
    fills_gpu: bool = False,
) -> None:
    """Run a training loop to completion, and restart its workers after failures.

    A single worker on a CPU runs in this process, without Ray.

    Args:
        loop: the training loop, which must be a module-level function.
        task: the argument to pass to `loop`, which must be picklable.
        workers: the number of data-parallel processes. It affects the result, so the recipe sets it.
        output: the training's output folder, in which Ray Train may also store its own files.
        min_workers: the minimum number of workers to train with while there are no resources for all.
        spare_gpus: the number of GPUs to leave free for actors that the loop starts, if there are GPUs.
        less_memory: a function that returns the advice to show if memory runs out.
        fills_gpu: whether the loop needs less GPU memory if its `World` has `saves_memory`. It is then
            restarted in that way after a GPU has run out of memory.

    Raises:
        UserError: there are too few GPUs, memory or disk space ran out, a tar is damaged, the loop returned
            a `UserError`, or the loop kept failing after all restarts.
        StoppedError: the training was stopped by `ask_to_stop`.
        KeyboardInterrupt: the training was stopped by a signal.
    """
    found = 0 if resources.gpus == 0 else _count_gpus()
    if 0 < found <= spare_gpus and resources.gpus is None:
        what = f"{spare_gpus} actors need a GPU each, which leaves none of the {found} to train on"
        raise UserError(what, "rollout_actors", "Use fewer, or 0 to let the workers sample the rollouts")
    team = place_workers(workers, min_workers or workers, resources.gpus, max(0, found - spare_gpus))
    needed = (team.least + spare_gpus) * team.gpus
    # Without this check, Ray would wait forever for more GPUs.
    if needed > found and "RAY_ADDRESS" not in os.environ:
        what = f"{team.least + spare_gpus} workers need {needed:g} GPUs, this machine has {found}"
        raise UserError(what, "device: cuda", "Set `device: auto`, or fewer workers")
    if team.most < workers:
        report.log(f"there are {found} GPUs for {workers} workers; {team.most} workers share each step")
    with (
        open_display(output, report, getattr(task, "settings", None)) as display,
        stop_on_signals(output, lambda: display.reached > 0, report.log) as install_handlers,
    ):

        def tell(done: int, steps: int, figures: dict[str, float]) -> None:
            install_handlers()  # a library that the loop started may have replaced the signal handlers
            display.tell(done, steps, figures)

        here = World(0, 1, torch.device("cpu"), tell, report.log, None, display.show, StopRequest(output))
        try:
            ending = _run_with_fallbacks(FallibleLoop(loop, fills_gpu), task, team, output, here)
        except Exception as error:
            raise_if_disk_full(error, output)
            # An OutOfMemoryError, such as one from a reward model, already carries its own advice.
            if isinstance(error, OutOfMemoryError) or not is_out_of_memory(error):
                raise
            raise explain_out_of_memory(
                error, bool(team.gpus), team.most, display.reached, less_memory
            ) from error
        if isinstance(ending, StoppedError):
            report.log(ending.what)  # After a signal, this is the only line that names the step.
        elif isinstance(ending, UserError):
            raise find_full_disk(ending) or ending  # The progress file records an error within the block.
    if isinstance(ending, StoppedError):
        raise ending


def _run_with_fallbacks[T](loop: FallibleLoop[T], task: T, team: Team, output: str, here: World) -> Ending:
    """Run a training loop here or on Ray, and again in a slower way for as long as one could help."""
    while True:
        try:
            is_alone = team.most == 1 and not team.gpus
            return loop(here, task) if is_alone else _run_on_ray(loop, task, team, output, here)
        except Exception as error:
            raise_if_disk_full(error, output)
            if not (slower := loop.fall_back(error)):
                raise
            loop, line = slower
            here.log(line)


def place_workers(workers: int, min_workers: int, gpus: float | None, found: int) -> Team:
    """Decide how many workers to request, and how many GPUs each worker gets.

    Args:
        workers: the number of workers in the recipe.
        min_workers: the minimum number of workers to train with.
        gpus: the number of GPUs per worker. None means one GPU each if there are any. With too few GPUs, the
            number of workers is then reduced to a divisor of `workers`, so that it also divides the batch.
        found: the number of available GPUs.
    """
    if gpus is not None or not found:
        return Team(min_workers, workers, gpus or 0.0)
    if min_workers < workers:
        return Team(min(min_workers, found), workers, 1.0)
    number = max(number for number in range(1, min(workers, found) + 1) if workers % number == 0)
    return Team(number, number, 1.0)


def _count_gpus() -> int:
    """Count the usable GPUs of this machine, or the GPUs of the cluster if `RAY_ADDRESS` is set."""
    if "RAY_ADDRESS" not in os.environ:
        # `device_count` also counts unusable GPUs, whose driver is too old or missing from this container.
        return torch.cuda.device_count() if torch.cuda.is_available() else 0
    ensure_ray()
    import ray

    return int(ray.cluster_resources().get("GPU", 0))


def _run_on_ray[T](loop: Loop[T], task: T, team: Team, output: str, here: World) -> Ending:
    """Run a training loop on Ray Train workers, with restarts, and forward their reports to `here`."""
    # Ray Train is configured through environment variables.
    # Output paths may be relative to the user's working directory.
    os.environ.setdefault("RAY_CHDIR_TO_TRIAL_DIR", "0")
    if "RAY_ADDRESS" not in os.environ:
        os.environ.setdefault("RAY_TRAIN_HEALTH_CHECK_INTERVAL_S", "0.5")
        # The watcher looks for nodes that are about to be preempted. That never happens to a single machine,
        # and its actor takes seconds to start.
        os.environ.setdefault("RAY_TRAIN_ENABLE_PREEMPTION_WATCHER", "0")
    ensure_ray()
    import ray
    from ray.exceptions import RayActorError
    from ray.train import FailureConfig, RunConfig, TrainingFailedError
    from ray.train.torch import TorchTrainer
    from ray.util.queue import Queue
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    from nextscale.jobs.common.training.launching.loopback import LoopbackConfig

    # Pin the queue to this node, because any other node may be lost.
    this_node = NodeAffinitySchedulingStrategy(ray.get_runtime_context().get_node_id(), soft=False)
    # Let Ray restart the queue's actor, because restarting the workers would not replace it.
    restarted = {"max_restarts": -1, "max_task_retries": -1}
    queue = Queue(actor_options={"num_cpus": 0, "scheduling_strategy": this_node, **restarted})
    # Ray Train's files go next to our checkpoints; it stores no checkpoints of its own.
    scheme, _, place = storage.absolute(storage.join(output, "checkpoints")).rpartition("://")
    filesystem = fsspec.filesystem(scheme or "file")  # `url_to_fs` would split a name at `::`.
    run_config = RunConfig(
        name="ray-train",
        storage_path=place,
        storage_filesystem=PyFileSystem(FSSpecHandler(filesystem)),
        # The restarts of Ray Train 2.60 would repeat an error that they cannot cure, such as out-of-memory.
        # They also count the failures of the whole run, whatever its progress. Its elastic scaling would
        # resize between checkpoints, and so lose steps. The loop below therefore restarts the workers.
        failure_config=FailureConfig(max_failures=0, max_preemption_failures=0, controller_failure_limit=0),
    )
    relay, failures, log = _Relay(queue, here), 0, here.log
    try:
        while True:
            scaling = find_room(team, log, StopRequest(output))
            config = {"loop": loop, "task": task, "output": output, "queue": queue}
            if scaling.num_workers < team.most:
                config["needs"] = scaling.resources_per_worker
            trainer = TorchTrainer(
                # With `train_loop_config`, Ray Train's controller would import the loop's modules too.
                partial(_run_worker, config),
                torch_config=LoopbackConfig(),
                scaling_config=scaling,
                run_config=run_config,
            )
            before = relay.reached
            try:
                ending: Ending = relay.follow(trainer.fit).return_value
            except (TrainingFailedError, RayActorError) as error:
                if StopRequest(output)():
                    raise StoppedError("stopped on request, without a new checkpoint", "training") from error
                if shortage := _find_memory_error(
                    error, was_killed=relay.saw_oom_kill and not relay.standstill
                ):
                    raise shortage from shortage.__cause__  # a restart would run out of memory again
                _raise_if_incurable(error, output)
                failures = failures + 1 if relay.reached == before else 1
                reason = relay.standstill or _describe_failure(error)
                if failures > RESTARTS:
                    what = f"{RESTARTS} restarts did not help: {reason}"
                    fix = "The same command continues from the last checkpoint; --debug shows the traceback"
                    raise _find_user_error(error) or UserError(what, "training", fix) from error
                log(f"{reason}; training continues from its last checkpoint")
            else:
                if not isinstance(ending, Pause):
                    return ending
                log("resources for more workers are available; training continues with them")
    finally:
        relay.close()


def find_room(team: Team, log: Log, is_asked_to_stop: Callable[[], bool] = lambda: False) -> ScalingConfig:
    """Wait until the cluster has free resources for enough workers, and return their `ScalingConfig`.

    If the cluster could run more workers than fit right now, wait up to `ROOM_SECONDS` for those too. During
    the wait, an autoscaling cluster is asked for resources for the maximum number of workers.

    Raises:
        StoppedError: a stop was requested during the wait.
    """
    import ray
    from ray.autoscaler.sdk import request_resources

    from nextscale.infra.launching.pool_access import make_room_for_training

    polls, patience = 0, round(ROOM_SECONDS / _POLL_SECONDS)
    try:
        while True:
            cluster, free = ray.cluster_resources(), ray.available_resources()
            scaling = team.scaling(cluster.get("CPU", 1))
            needs = scaling.resources_per_worker
            possible, room = (
                min(team.most, _count_fitting_workers(there, needs)) for there in (cluster, free)
            )
            if room >= team.least and (room == possible or polls >= patience):
                return replace(scaling, num_workers=room)
            if is_asked_to_stop():
                raise StoppedError("stopped on request, while waiting for workers", "training")
            if polls % _POLLS_PER_REQUEST == 0:
                request_resources(bundles=[needs] * team.most)
                # Data jobs pass their workers on to each other, so room would never appear by itself.
                wanted = team.least if room < team.least else possible
                make_room_for_training(
                    {name: wanted * need - free.get(name, 0) for name, need in needs.items()}
                )
            if polls == patience:
                each = " and ".join(f"{number:g} {name}" for name, number in needs.items())
                log(f"waiting for resources for {team.least} workers, each with {each}; {room} would fit now")
            polls += 1
            time.sleep(_POLL_SECONDS)
    finally:
        if polls:
            request_resources(bundles=[])  # otherwise the autoscaler keeps the nodes even when they are idle


def _count_fitting_workers(there: Mapping[str, float], needs: Mapping[str, float]) -> int:
    """Return the number of workers that fit into the resources `there`, if each worker requires `needs`."""
    return min(int(there.get(name, 0.0) / need + 1e-3) for name, need in needs.items())


class _Relay:
    """A forwarder of the workers' reports to the calling process, which also kills workers that hang."""

    def __init__(self, queue: Queue, here: World) -> None:
        self._queue, self._here = queue, here
        self._workers: list[ActorHandle] = []
        self.reached = 0
        """The highest step that the workers have completed."""
        self.standstill = ""
        """The reason why the latest workers were killed as hung, or "" if they were not."""
        self._oom_kills: deque[int] = deque(maxlen=_RECENT_POLLS)

    @property
    def saw_oom_kill(self) -> bool:
        """Whether this machine's kernel has recently OOM-killed a process, of any program."""
        return bool(self._oom_kills) and oom_kills() > self._oom_kills[0]

    def follow(self, fit: Callable[[], Any]) -> Any:
        """Call `fit` in a background thread and return its result, forwarding the workers' reports meanwhile.

        The reports are handled in the calling thread, because that thread owns the reporter.
        """
        future: Future[Any] = Future()

        def work() -> None:
            try:
                future.set_result(fit())
            except BaseException as error:
                future.set_exception(error)

        # The thread is a daemon so that an interrupted process can exit.
        threading.Thread(target=work, name="ray-train", daemon=True).start()
        self._workers, self.standstill, polls = [], "", 0
        self._oom_kills.clear()
        while not future.done() or not self._call_queue("empty"):
            self._oom_kills.append(oom_kills())
            messages = self._listen()
            for message in messages:
                if isinstance(content := pickle.loads(message), tuple):
                    self._handle_message(*content)
                else:
                    self._workers.append(content)
            # Count polls instead of time, because the clock keeps running while a machine is busy or paused.
            polls = 0 if messages else polls + 1
            if polls * _POLL_SECONDS > SILENCE_SECONDS:
                self._kill_workers()
                polls = 0
        return future.result()

    def close(self) -> None:
        """Shut down the queue's actor, unless the local Ray instance has already ended."""
        if not has_lost_own_ray():
            self._queue.shutdown(force=True)

    def _listen(self) -> list[Any]:
        """Wait briefly for messages from the workers, and return all messages in the queue."""
        from ray.util.queue import Empty

        try:
            first = self._call_queue("get", _POLL_SECONDS)
        except Empty:
            return []
        return [first, *self._call_queue("get_nowait_batch", self._call_queue("qsize"))]

    def _call_queue(self, method: str, *arguments: Any) -> Any:
        """Call a method of the queue's actor directly, because the `Queue` wrapper blocks if Ray has ended.

        Raises:
            UserError: the local Ray instance has ended, for example because every process received SIGTERM.
        """
        import ray
        from ray.exceptions import GetTimeoutError

        answer = getattr(self._queue.actor, method).remote(*arguments)
        while not has_lost_own_ray():
            with suppress(GetTimeoutError):
                return ray.get(answer, timeout=1)
        fix = "The same command continues from the last checkpoint"
        raise UserError("Ray's processes were stopped", "training", fix)

    def _handle_message(self, first: str | int | PastMetrics | Samples, *progress: Any) -> None:
        """Handle one worker message: a log line, progress, past metrics or samples."""
        if isinstance(first, int):
            self.reached = max(self.reached, first)
            self._here.tell(first, *progress)
        elif isinstance(first, str):
            self._here.log(first)
        else:
            self._here.show(first)

    def _kill_workers(self) -> None:
        """Kill the hung workers so that `fit` fails. Ray Train itself may be blocked on one of them."""
        import ray

        minutes = f"{SILENCE_SECONDS / 60:g} minutes"
        if not self._workers:
            fix = "Run the same command again; if it happens again, check Ray's logs"
            keep_ray_logs()
            raise UserError(f"no worker started within {minutes}", "training", fix)
        self.standstill = f"the workers reported nothing for {minutes}"
        for worker in self._workers:
            ray.kill(worker)
        self._workers = []


def _run_worker(config: dict[str, Any]) -> Ending:
    """Build this worker's `World` and run the training loop. This is the entry point of each Ray worker."""
    import ray
    import ray.train
    from ray.train.torch import get_device

    require_version()
    context, queue = ray.train.get_context(), config["queue"]
    rank, needs = context.get_world_rank(), config.get("needs", {})

    def put(*message: Any) -> None:
        # The queue's actor would import torch and Ray Train to read a message, so it only gets bytes.
        if rank == 0:
            queue.put(pickle.dumps(message))

    def has_room() -> bool:
        return _count_fitting_workers(ray.available_resources(), needs) > 0

    queue.put(ray.cloudpickle.dumps(ray.get_runtime_context().current_actor))
    stop = StopRequest(config["output"])
    world = World(
        rank, context.get_world_size(), get_device(), put, put, has_room if needs else None, put, stop
    )
    if not world.all(storage.is_there(config["output"])):
        fix = "Use a home on shared storage"
        return UserError("not all machines of the cluster see this folder", config["output"], fix)
    # An error loses its causes on the way to the calling process.
    with explain_full_disk(config["output"]):
        ending: Ending = config["loop"](world, config["task"])
    return ending


def _raise_if_incurable(error: Exception, output: str) -> None:
    """Raise a `UserError` if the workers met a full disk, a damaged tar or a failing compiler."""
    raise_if_disk_full(error, output)
    if isinstance(cause := _find_user_error(error), DamagedTarError | CompilerError):
        raise cause from error


def _find_memory_error(error: Exception, was_killed: bool) -> BaseException | None:
    """Return the out-of-memory error behind a failed training, or None if the failure had another cause.

    A worker may have raised the error itself, or Ray or this machine's kernel may have killed the worker.
    `was_killed` says whether the kernel has recently OOM-killed a process.
    """
    for failure in getattr(error, "worker_failures", {}).values():
        died = getattr(failure, "health_check_failure", None)
        if died and (was_killed or is_out_of_memory(died) or _ENDED_BY_RAY in str(died)):
            return MemoryError("a worker ran out of memory and was killed")
        if is_out_of_memory(raised := getattr(failure, "_base_exc", failure)):
            return cast(BaseException, raised)
    return None


def _describe_failure(error: Exception) -> str:
    """Return a one-line description of why the workers failed."""
    failures: dict[int, Exception] = getattr(error, "worker_failures", {})
    for rank, failure in failures.items():
        if hasattr(failure, "health_check_failure"):  # the other workers fail only as a result
            return f"worker {rank} died"
    for rank, failure in failures.items():
        return f"worker {rank} failed, {_in_one_line(failure)}"
    return f"Ray failed, {_in_one_line(getattr(error, 'controller_failure', error))}"


def _in_one_line(error: Exception) -> str:
    return f"{type(error).__name__}: {str(error).strip().partition(chr(10))[0]}".rstrip(".")


def _find_user_error(error: Exception) -> UserError | None:
    """Return the `UserError` that caused a worker's failure, or None if there is none."""
    for failure in getattr(error, "worker_failures", {}).values():
        cause: BaseException | None = failure
        while cause is not None:
            if isinstance(cause, UserError):
                return cause
            cause = getattr(cause, "_base_exc", None) or cause.__cause__
    return None
