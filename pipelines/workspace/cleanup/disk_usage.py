"""Measure the disk usage of a home's outputs, and check that no job is changing them."""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field

from nextscale.assets.home.history.stored import AREAS
from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.training.reporting.progress import running_trainings
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.jobs.tokenize.tokenizer.settings import GPU_LATENTS
from nextscale.pipelines.workspace.home import Workspace

_FILE = re.compile(r"(?P<output>[^/]+/.+?/[0-9a-f]{16})/(?:(?P<part>checkpoints|exports)/step-[0-9-]+/)?")


_RETIRED_CACHES = ("shards", "versions-1", "offsets-1", "pieces-1")
"""The folders of `cache/` that older homes have, and that nothing reads."""


@dataclass(frozen=True)
class Usage:
    """The disk usage of a home in bytes, by folder.

    `outputs` has the size of each output without its checkpoints. `checkpoints` has the size of each
    checkpoint, and of each model exported from a checkpoint.
    """

    outputs: Counter[str]
    checkpoints: Counter[str]
    linked: Counter[frozenset[str]] = field(default_factory=Counter)
    """The bytes of the packs that several outputs share by hard links, by the folders of these outputs."""

    def of_checkpoints(self, output: str) -> int:
        """Return the total size in bytes of the checkpoints in a training's output folder."""
        return sum(size for folder, size in self.checkpoints.items() if folder.startswith(f"{output}/"))

    def of(self, folders: Iterable[str]) -> int:
        """Return the total size in bytes of the given output or checkpoint folders, checkpoints included.

        Linked packs count once, and only if all of their outputs are given.
        """
        given = set(folders)
        total = sum(self.outputs[one] + self.of_checkpoints(one) + self.checkpoints[one] for one in given)
        return total - sum(size * (len(own & given) - (own <= given)) for own, size in self.linked.items())


def usage_of(home: str) -> Usage:
    """Measure the disk usage of all outputs in a home, finished or not, by listing every file.

    The latents that a GPU has cached, each record table and each retired cache count as outputs too.
    """
    usage, holders = Usage(Counter(), Counter()), defaultdict(set)
    for area in AREAS:
        for file in storage.list_files(storage.join(home, area)):
            if found := _FILE.match(file.uri.removeprefix(f"{home}/")):
                sizes = usage.checkpoints if found["part"] else usage.outputs
                sizes[storage.join(home, found[0].rstrip("/"))] += file.bytes
                usage.outputs[storage.join(home, found["output"])] += 0
                if found["output"].startswith("packs/") and not storage.is_remote(home):
                    holders[os.stat(file.uri).st_ino, file.bytes].add(storage.join(home, found["output"]))
    for (_, size), folders in holders.items():
        if len(folders) > 1:
            usage.linked[frozenset(folders)] += size
    for cache in (storage.join(home, "cache", name) for name in (GPU_LATENTS, *_RETIRED_CACHES)):
        for file in storage.list_files(cache):
            usage.outputs[cache] += file.bytes
    for file in storage.list_files(storage.join(home, "cache", "records-1")):
        usage.outputs[file.uri.rpartition("/")[0]] += file.bytes
    return usage


def require_idle(workspace: Workspace) -> None:
    """Raise a `UserError` if a job is running in the home, or if the home is read-only.

    The check also works on a full disk.
    """
    import dagster as dg

    from nextscale.assets.execution.killed import find_killed_runs

    workspace.require_writable()
    running = [name_of(folder) for folder in running_trainings(workspace.home)]
    with workspace.look_at_instance() as instance:
        killed = find_killed_runs(instance)
        states = [
            dg.DagsterRunStatus.QUEUED,
            dg.DagsterRunStatus.STARTING,
            dg.DagsterRunStatus.STARTED,
            dg.DagsterRunStatus.CANCELING,
        ]
        runs = instance.get_runs(dg.RunsFilter(statuses=states), limit=len(killed) + 1)
        running += [run.job_name for run in runs if run.run_id not in killed]
    running += [job.asset for job in find_running_jobs(workspace.home)]  # of any Dagster instance
    if running:
        raise UserError(f"{running[0]} is running", workspace.home, "Wait until it has ended, or stop it")
