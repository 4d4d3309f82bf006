"""Run a job either in this process or on a cluster through the Ray Jobs API.

Both launchers call the same job function, and produce identical output files.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import secrets
import shlex
import signal
import sys
import threading
import time
from collections import deque
from collections.abc import Coroutine, Iterator
from contextlib import aclosing, contextmanager
from functools import cache
from itertools import count
from typing import TYPE_CHECKING, Any, Protocol, cast

from nextscale.infra.errors import StoppedError, UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.hardware.freed_memory import release_memory_afterwards
from nextscale.infra.hardware.gpu_memory import call_and_release_gpu_memory
from nextscale.infra.hardware.machines import Machine, local_gpus, on_every_node, this_machine, this_node
from nextscale.infra.hardware.out_of_memory import CHECK_VARIABLE
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.launching import job_server as server
from nextscale.infra.launching.job_server import FINAL, MISSING
from nextscale.infra.launching.local_ray import capacity, ensure_ray
from nextscale.infra.launching.messages import deliver
from nextscale.infra.outputs.manifest import Manifest, find_manifest
from nextscale.infra.preflight import (
    MARK,
    VERSION_VARIABLE,
    Cluster,
    own_version,
    parse_report,
    require_healthy,
)
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.turns import raise_if_canceled, waiting

if TYPE_CHECKING:
    from ray.job_submission import JobSubmissionClient

LOG_TAIL = 40
"""The number of lines from the end of a failed job's log that its error message includes."""

_PASSED_VARIABLES = (CHECK_VARIABLE, "WANDB_MODE", "WANDB_PROJECT")
"""The environment variables that a job on a cluster gets from the command that launches it."""


class Launcher(Protocol):
    """The interface for running a job by name, locally or on a cluster, and returning its manifest."""

    def run(self, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
        """Run `job` (`nextscale.jobs.module:function`) to its end, forwarding its progress to `report`."""

    def require_ready(self, home: str, needs_gpus: bool) -> None:
        """Check that the machines can run jobs that write to `home`, and raise a `UserError` if not."""

    def machines(self, home: str) -> list[Machine]:
        """Return the machines that are running now, excluding any that an autoscaler could still start."""

    def count_gpus(self, home: str) -> int:
        """Return the number of GPUs that jobs can get, including any that an autoscaler could still start."""


class InProcessLauncher:
    """A launcher that calls the job in this process. The job's tasks run on this process's Ray."""

    def run(self, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
        """Import the job's function, call it in this process, and return its manifest.

        The memory that the job has used, also on a GPU, is released when it ends.
        """
        with (
            release_memory_afterwards(),
            _raise_keyboard_interrupt_on_signals(),
            explain_full_disk(spec.output),
        ):
            return call_and_release_gpu_memory(load_job(job), spec, report)

    def require_ready(self, home: str, needs_gpus: bool) -> None:
        """Do nothing, because a job in this process needs no checks of other machines."""

    def machines(self, home: str) -> list[Machine]:  # noqa: ARG002
        """Return this machine or, if RAY_ADDRESS is set, all nodes of that Ray cluster."""
        if not os.environ.get("RAY_ADDRESS"):
            return [this_machine()]
        ensure_ray()
        return on_every_node(this_node)

    def count_gpus(self, home: str) -> int:  # noqa: ARG002
        """Return the number of GPUs of this machine or, if RAY_ADDRESS is set, of that Ray cluster."""
        if not os.environ.get("RAY_ADDRESS"):
            return len(local_gpus())
        ensure_ray()
        return int(capacity("GPU"))


@contextmanager
def _raise_keyboard_interrupt_on_signals() -> Iterator[None]:
    """Make Ctrl-C and SIGTERM raise KeyboardInterrupt during the block, which Ray propagates immediately.

    Dagster's signal handlers raise their own exception. Ray delays that exception until the result that it is
    waiting for is ready, which can take a whole unit of work, and then reports it as a system error. Dagster
    accepts either exception.
    """
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    # Only the main thread can set signal handlers.
    ours = threading.current_thread() is threading.main_thread()
    handlers = {number: handler for number, handler in before.items() if ours and callable(handler)}
    for number in handlers:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


class RayJobsLauncher:
    """A launcher that submits jobs to a Ray cluster's job server, and reattaches to them after a restart.

    A job's submission id is derived from its output, so a launcher that was killed finds its job again and
    never starts a duplicate. The cluster's nodes need this package, and storage that they share with this
    process.
    """

    def __init__(self, address: str) -> None:
        self.address = address

    def run(self, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
        """Submit the job or reattach to it, forward its reports until it ends, and return its manifest.

        Raises:
            UserError: the job reported a problem that the user has to fix, or the server cannot be reached.
            StoppedError: somebody has stopped the job, for example with `ray job stop`.
            RuntimeError: the job failed for another reason. The message contains the end of its log.
        """
        client = server.connect(self.address)
        with waiting():
            return self._await_manifest(client, self._start(client, job, spec, report), spec, report)

    def _await_manifest(
        self, client: JobSubmissionClient, name: str, spec: JobSpec[Any], report: Reporter
    ) -> Manifest:
        try:
            own_lines = _follow(client, name, report)
        except BaseException as error:
            # Anything other than an `Exception` means that Ctrl-C or Dagster has cancelled the run.
            if not isinstance(error, Exception):
                try:
                    server.stop(client, name)
                except UserError as failure:
                    report.log(f"the job may still be running: {failure}")
            raise
        state = server.state(client, name)
        manifest = find_manifest(spec.output) if state in ("SUCCEEDED", MISSING) else None
        if manifest is None and state == MISSING:
            fix = "Run the same command again; the job resumes where it stopped"
            raise UserError(
                f"the cluster no longer knows job {name}, perhaps after a restart", self.address, fix
            )
        if state == "STOPPED":
            raise StoppedError("stopped on the cluster", f"Ray job {name}", "Launch it again to continue")
        if manifest is None:
            raise RuntimeError(f"Ray job {name} {state.lower()} without a manifest\n{''.join(own_lines)}")
        return manifest

    def require_ready(self, home: str, needs_gpus: bool) -> None:
        """Check every node's software versions, clock, free disk space and access to the home.

        The nodes are checked only once per process.

        Raises:
            UserError: a node fails a check, or `needs_gpus` is set and the cluster cannot get any GPU.
        """
        if not _preflight(self.address, home).gpus and needs_gpus:
            fix = "Add GPU workers (if on demand, set NEXTSCALE_MAX_GPUS there), or change `device: cuda`"
            raise UserError(
                "the recipe needs GPUs, but the cluster has none and cannot add any", self.address, fix
            )

    def machines(self, home: str) -> list[Machine]:
        """Return the memory, GPUs and network transport of each node of the Ray cluster.

        The values come from the same node reports that `require_ready` checks.
        """
        return [node.machine for node in _preflight(self.address, home).nodes if node.machine]

    def count_gpus(self, home: str) -> int:
        """Return the number of GPUs that the Ray cluster has or can add, from the same reports."""
        return int(_preflight(self.address, home).gpus)

    def inspect_cluster(self, home: str) -> Cluster:
        """Return the reports of the cluster's nodes, which `require_ready` checks."""
        return _preflight(self.address, home)

    def _start(self, client: JobSubmissionClient, job: str, spec: JobSpec[Any], report: Reporter) -> str:
        """Submit the job unless an attempt is still running, and return the submission id of the attempt.

        Each attempt has its own id. Ray monitors an id for a while after its job has ended, and would mistake
        a new job with the same id for a dead one.
        """
        first = submission_id(spec)
        names = (f"{first}-{attempt}" if attempt > 1 else first for attempt in count(1))
        name, state = next(
            (name, state) for name in names if (state := server.state(client, name)) not in FINAL
        )
        uri, told = f"{spec.output.rstrip('/')}.spec.json", spec.model_dump_json()
        if state == MISSING:
            storage.publish_bytes(uri, told.encode())
            gpus = spec.resources.gpus if spec.resources.without_workers else None
            passed = {one: os.environ[one] for one in _PASSED_VARIABLES if one in os.environ}
            _submit(
                client,
                name,
                entrypoint=_entrypoint("nextscale.jobs.main", "--job", job, "--spec", uri),
                runtime_env={"env_vars": {VERSION_VARIABLE: own_version(), **passed}},
                entrypoint_num_gpus=gpus or None,
            )
        elif json.loads(storage.read_bytes(uri))["settings"] != json.loads(told)["settings"]:
            report.log(
                "this job is already running with other settings; to change them, cancel and relaunch it"
            )
        return name


def submission_id(spec: JobSpec[Any]) -> str:
    """Build the Ray submission id of a job from its asset, partition, fingerprint and output folder."""
    place = hashlib.sha256(spec.output.encode()).hexdigest()[:8]
    parts = [spec.asset, spec.partition or "", spec.fingerprint, place]
    return re.sub(r"[^A-Za-z0-9]+", "-", "-".join(part for part in parts if part))


@cache
def _preflight(address: str, home: str) -> Cluster:
    server.connect(address)  # Nothing is written to the home for a cluster that cannot be reached.
    probe, asked = storage.join(home, "cache", f"preflight-{secrets.token_hex(6)}"), time.time()
    storage.publish_bytes(probe, b".")
    try:
        cluster = run_preflight(address, probe)
    finally:
        storage.tidy(probe)
    for node in cluster.nodes:
        require_healthy(node, asked, time.time())
    return cluster


def run_preflight(address: str, probe: str, weights_url: str = "") -> Cluster:
    """Run the preflight job on a job server, and return its report. `describe_node` describes the arguments.

    Raises:
        UserError: the server cannot be reached, or its nodes cannot run this version of nextscale.
    """
    client, name = server.connect(address), f"preflight-{secrets.token_hex(6)}"
    _submit(client, name, entrypoint=_entrypoint("nextscale.infra.preflight", probe, weights_url))
    while server.state(client, name) not in FINAL | {MISSING}:
        time.sleep(0.3)
    said = server.retry_with_backoff(
        lambda: client.get_job_logs(name).strip() or str(client.get_job_info(name).message), address
    )
    if MARK not in said:
        fix = f"Every node needs {own_version()}; for more: ray job logs {name}"
        raise UserError(f"cannot run nextscale ({said.splitlines()[-1][:300]})", address, fix)
    return parse_report(said)


def _submit(client: JobSubmissionClient, name: str, **options: Any) -> None:
    def attempt() -> None:
        try:
            client.submit_job(submission_id=name, **options)
        except RuntimeError, OSError:
            # The job may exist anyway, if only the response was lost or another launcher was faster. In that
            # case, attach to it.
            if server.state_now(client, name) == MISSING:
                raise

    server.retry_with_backoff(attempt, client.get_address())


def _follow(client: JobSubmissionClient, name: str, report: Reporter) -> deque[str]:
    """Forward a job's reports from its log until the job ends or the cluster no longer knows it.

    Returns:
        The last `LOG_TAIL` lines of the log that were not reports.
    """
    follower = _LogFollower(report)

    def attempt() -> str:
        is_closed = asyncio.run(_await_unless_canceled(follower.tail(client, name)))
        state = server.state_now(client, name)
        # A proxy may close the stream cleanly before the line that says why the job failed.
        if state in FINAL and not (is_closed and state == "SUCCEEDED"):
            follower.finish(client.get_job_logs(name))
        return state

    while server.retry_with_backoff(attempt, client.get_address()) not in FINAL | {MISSING}:
        time.sleep(server.FIRST_WAIT_SECONDS)
    return follower.own_lines


async def _await_unless_canceled(call: Coroutine[Any, Any, bool]) -> bool:
    """Return a coroutine's result, or raise `KeyboardInterrupt` once this thread's run is canceled."""
    task = asyncio.create_task(call)
    while not task.done():
        await asyncio.wait([task], timeout=0.5)
        raise_if_canceled()
    return task.result()


class _LogFollower:
    """A reader of a job's log that forwards each line only once, even if the log is read again."""

    def __init__(self, report: Reporter) -> None:
        self.seen = 0
        self.own_lines: deque[str] = deque(maxlen=LOG_TAIL)
        self._report = report

    async def tail(self, client: JobSubmissionClient, name: str) -> bool:
        """Stream the job's log and forward new lines. Return whether the stream ended after a whole line."""
        from aiohttp import ClientError

        number, rest = 0, ""
        try:
            async with aclosing(cast(Any, client.tail_job_logs(name))) as chunks:
                async for chunk in chunks:
                    *lines, rest = (rest + chunk).split("\n")
                    for line in lines:
                        number += 1
                        self._take(number, line)
        except ClientError, RuntimeError, OSError:
            return False
        return not rest

    def finish(self, log: str) -> None:
        """Given the job's complete log, forward the lines that have not been forwarded yet."""
        for number, line in enumerate(log.split("\n"), 1):
            self._take(number, line)

    def _take(self, number: int, line: str) -> None:
        if number <= self.seen or not line:
            return
        self.seen = number
        if not deliver(line, self._report):
            self.own_lines.append(line + "\n")


def _entrypoint(*arguments: str) -> str:
    """Build the shell command that runs `python -m` with these arguments on the cluster.

    The command uses this process's interpreter path if the node has it, and otherwise the node's `python`.
    """
    python = f'"$(command -v {shlex.quote(sys.executable)} || echo python)"'
    return f"{python} -P -m {shlex.join(arguments)}"
