"""Run a job in this process, or on a cluster through the Ray Jobs API. Same job, same bytes."""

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
from collections.abc import Iterator
from contextlib import aclosing, contextmanager
from functools import cache
from itertools import count
from typing import TYPE_CHECKING, Any, Protocol, cast

from nextscale.infra import job_server as server
from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, load_job
from nextscale.infra.job_server import FINAL as FINAL
from nextscale.infra.job_server import MISSING as MISSING
from nextscale.infra.local_ray import ensure_ray
from nextscale.infra.machines import Machine, on_every_node, this_machine, this_node
from nextscale.infra.manifest import Manifest, find_manifest
from nextscale.infra.messages import deliver
from nextscale.infra.out_of_memory import CHECK_VARIABLE
from nextscale.infra.preflight import MARK, VERSION_VARIABLE, Cluster, own_version, require_healthy
from nextscale.infra.reporter import Reporter

if TYPE_CHECKING:
    from ray.job_submission import JobSubmissionClient

LOG_TAIL = 40
"""How many lines of a failed job's own output its error shows."""


class Launcher(Protocol):
    """Runs a job by name and returns what it published."""

    def run(self, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
        """Run `job` (`nextscale.jobs.module:function`) to its end, passing its reports to `report` live."""

    def require_ready(self, home: str, needs_gpus: bool) -> None:
        """Raise a UserError if jobs that publish to a home would fail for what their machines are like."""

    def machines(self, home: str) -> list[Machine]:
        """The machines that run now, without those that an autoscaler may start."""


class InProcessLauncher:
    """Calls the job in this process, and runs its Ray work on this process's Ray."""

    def run(self, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
        """Call the job's function."""
        with _interrupts_as_python_has_them():
            return load_job(job)(spec, report)

    def require_ready(self, home: str, needs_gpus: bool) -> None:
        """Nothing to find out: there is only this machine."""

    def machines(self, home: str) -> list[Machine]:  # noqa: ARG002
        """This machine, or the nodes of the Ray at RAY_ADDRESS."""
        if not os.environ.get("RAY_ADDRESS"):
            return [this_machine()]
        ensure_ray()
        return on_every_node(this_node)


@contextmanager
def _interrupts_as_python_has_them() -> Iterator[None]:
    """Make Ctrl-C and SIGTERM raise KeyboardInterrupt, which Ray passes on immediately.

    Dagster raises its own exception instead. Ray holds that back until the result it is waiting for is ready,
    a whole unit of work, and then reports it as a system error. Dagster accepts either.
    """
    before = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    ours = threading.current_thread() is threading.main_thread()  # other threads cannot set handlers
    handlers = {number: handler for number, handler in before.items() if ours and callable(handler)}
    for number in handlers:
        signal.signal(number, signal.default_int_handler)
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


class RayJobsLauncher:
    """Runs jobs on the Ray cluster behind a job server, and can be killed and restarted.

    A job's submission id is derived from its output, so a launcher that was killed finds its job again
    and never starts a second one. The cluster's nodes need this package, and storage that they share
    with this process.
    """

    def __init__(self, address: str) -> None:
        self.address = address

    def run(self, job: str, spec: JobSpec[Any], report: Reporter) -> Manifest:
        """Submit the job or rejoin it, pass on its messages, and read its manifest at the end.

        Raises:
            UserError: the job reported something the user has to fix, or the server cannot be reached.
            RuntimeError: the job failed for another reason; contains the end of its log.
            KeyboardInterrupt: the job has stopped on request.
        """
        client = server.connect(self.address)
        name = self._start(client, job, spec, report)
        try:
            own_lines = _follow(client, name, report)
        except BaseException as error:
            # Not an Exception: the run was cancelled, by Ctrl-C or by Dagster.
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
        if manifest is None:
            raise RuntimeError(f"Ray job {name} {state.lower()} without a manifest\n{''.join(own_lines)}")
        return manifest

    def require_ready(self, home: str, needs_gpus: bool) -> None:
        """Check versions, clocks, disks and the access to the home on every node, once for this process."""
        if not _preflight(self.address, home).gpus and needs_gpus:
            fix = "Add GPU workers (if on demand, set NEXTSCALE_MAX_GPUS there), or change `device: cuda`"
            raise UserError(
                "the recipe needs GPUs, but the cluster has none and cannot add any", self.address, fix
            )

    def machines(self, home: str) -> list[Machine]:
        """The nodes that answered the checks of `require_ready`."""
        return [node.machine for node in _preflight(self.address, home).nodes if node.machine]

    def _start(self, client: JobSubmissionClient, job: str, spec: JobSpec[Any], report: Reporter) -> str:
        """Submit the job, unless an attempt at it has not ended; return the id of the attempt.

        Each has its own, because Ray watches an id for a while after its job has ended, and would take the
        next job for a dead one.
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
            check = {CHECK_VARIABLE: os.environ[CHECK_VARIABLE]} if CHECK_VARIABLE in os.environ else {}
            _submit(
                client,
                name,
                entrypoint=_entrypoint("nextscale.jobs.main", "--job", job, "--spec", uri),
                runtime_env={"env_vars": {VERSION_VARIABLE: own_version(), **check}},
                entrypoint_num_gpus=gpus or None,
            )
        elif json.loads(storage.read_bytes(uri))["settings"] != json.loads(told)["settings"]:
            report.log(
                "this is already running with other settings; to change them, cancel it and launch it again"
            )
        return name


def submission_id(spec: JobSpec[Any]) -> str:
    """The name of a job on a cluster: one per asset, partition, fingerprint and output folder."""
    place = hashlib.sha256(spec.output.encode()).hexdigest()[:8]
    parts = [spec.asset, spec.partition or "", spec.fingerprint, place]
    return re.sub(r"[^A-Za-z0-9]+", "-", "-".join(part for part in parts if part))


@cache
def _preflight(address: str, home: str) -> Cluster:
    client, name, asked = server.connect(address), f"preflight-{secrets.token_hex(6)}", time.time()
    storage.publish_bytes(probe := storage.join(home, "cache", name), b".")
    try:
        _submit(client, name, entrypoint=_entrypoint("nextscale.infra.preflight", probe))
        while server.state(client, name) not in FINAL | {MISSING}:
            time.sleep(0.3)
    finally:
        storage.tidy(probe)
    said = server.patiently(
        lambda: client.get_job_logs(name).strip() or str(client.get_job_info(name).message), address
    )
    if MARK not in said:
        fix = f"Every node needs {own_version()}; for more: ray job logs {name}"
        raise UserError(f"cannot run nextscale ({said.splitlines()[-1][:300]})", address, fix)
    cluster = Cluster.model_validate_json(said.partition(MARK)[2].splitlines()[0])
    for node in cluster.nodes:
        require_healthy(node, asked, time.time())
    return cluster


def _submit(client: JobSubmissionClient, name: str, **options: Any) -> None:
    def attempt() -> None:
        try:
            client.submit_job(submission_id=name, **options)
        except (RuntimeError, OSError):
            # Only the answer may have been lost, or another launcher was first; then we join that job.
            if server.state_now(client, name) == MISSING:
                raise

    server.patiently(attempt, client.get_address())


def _follow(client: JobSubmissionClient, name: str, report: Reporter) -> deque[str]:
    """Pass on the job's messages until it ends or is forgotten; return the last of its other lines."""
    follower = _Follower(report)

    def attempt() -> str:
        is_closed = asyncio.run(follower.tail(client, name))
        state = server.state_now(client, name)
        # A proxy may also close the stream in good order, before the line that says why the job failed.
        if state in FINAL and not (is_closed and state == "SUCCEEDED"):
            follower.finish(client.get_job_logs(name))
        return state

    while server.patiently(attempt, client.get_address()) not in FINAL | {MISSING}:
        time.sleep(server.FIRST_WAIT)
    return follower.own_lines


class _Follower:
    """Reads a job's log from the start as often as necessary, but passes on each line only once."""

    def __init__(self, report: Reporter) -> None:
        self.seen = 0
        self.own_lines: deque[str] = deque(maxlen=LOG_TAIL)
        self._report = report

    async def tail(self, client: JobSubmissionClient, name: str) -> bool:
        """Follow the log; return whether the server closed it after a whole line."""
        from aiohttp import ClientError

        number, rest = 0, ""
        try:
            async with aclosing(cast(Any, client.tail_job_logs(name))) as chunks:
                async for chunk in chunks:
                    *lines, rest = (rest + chunk).split("\n")
                    for line in lines:
                        number += 1
                        self._take(number, line)
        except (ClientError, RuntimeError, OSError):
            return False
        return not rest

    def finish(self, log: str) -> None:
        """Pass on what is new in the whole log."""
        for number, line in enumerate(log.split("\n"), 1):
            self._take(number, line)

    def _take(self, number: int, line: str) -> None:
        if number <= self.seen or not line:
            return
        self.seen = number
        if not deliver(line, self._report):
            self.own_lines.append(line + "\n")


def _entrypoint(*arguments: str) -> str:
    """The shell command for the cluster: this interpreter if that machine has it, otherwise its `python`."""
    python = f'"$(command -v {shlex.quote(sys.executable)} || echo python)"'
    return f"{python} -P -m {shlex.join(arguments)}"
