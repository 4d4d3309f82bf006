"""Preview the effect of new thresholds on deduplication and quotas, which is called a *recount*.

A recount runs the real jobs in a subprocess, with their outputs in a temporary folder. Only one runs at a
time, and only while a page is waiting for its result.
"""

from __future__ import annotations

import json
import sys
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import find_full_disk
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import MANIFEST, digest, read_manifest
from nextscale.infra.system.processes import Child
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot

PATIENCE_SECONDS = 5
"""The number of seconds without a poll from its page after which a threshold preview may be abandoned.

A preview (recount) is a trial run under new thresholds. It is abandoned only in favour of a newer one.
"""

KEPT = 200
"""The maximum number of cached results of recounts, which are trial runs under new thresholds."""


@dataclass
class Recount:
    """The progress and result of a trial run that counts the records kept under new thresholds."""

    assets: list[JobAsset]
    estimated: dict[str, str]
    """The stages whose counts are estimates, each with the key of an input that a run would rebuild.

    An example is a stage that reads embeddings from an encoder that would be retrained.
    """
    counts: dict[str, Counts] | None = None
    """The record counts by asset key, or None until the recount has finished."""
    share_done: float = 0.0
    error: str = ""
    asked: float = field(default_factory=time.monotonic)


class Recounts:
    """A queue that runs recounts (trial runs with new thresholds) one at a time, and caches their results."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._lock = folder, threading.Lock()
        self._known: dict[str, Recount] = {}
        self._thread = ThreadPoolExecutor(1)
        self._last_asked = 0.0
        """The monotonic time at which any unfinished recount was last polled."""

    def ask(self, home: Snapshot, recipe: Recipe, outputs: Sequence[Made]) -> Recount:
        """Return the trial run that counts the records that a stage would keep under a recipe's thresholds.

        The trial run is started in the background if it is new. This method does not wait for its result.
        """
        folders = [made.folder for made in outputs]
        name = digest([home.version, recipe.model_dump(mode="json"), folders])
        with self._lock:
            if name not in self._known:
                planned = _plan(home, recipe, outputs)
                self._known = dict(list(self._known.items())[-KEPT:]) | {name: planned}
                self._thread.submit(self._run, name, self._known[name], home, recipe, outputs)
            recount = self._known[name]
            if recount.error:
                del self._known[name]  # Drop a failed recount, so that it can be tried again.
            elif recount.counts is None:
                recount.asked = self._last_asked = time.monotonic()
            return recount

    def close(self) -> None:
        """Abandon all queued and running threshold previews, and wait for the worker thread to end."""
        self._last_asked = float("inf")
        self._thread.shutdown()

    def _is_wanted(self, recount: Recount) -> bool:
        # The 90 seconds allow for background tabs, which browsers throttle to one request a minute.
        return self._last_asked - recount.asked < PATIENCE_SECONDS and time.monotonic() - recount.asked < 90

    def _run(
        self, name: str, recount: Recount, home: Snapshot, recipe: Recipe, outputs: Sequence[Made]
    ) -> None:
        try:
            with TemporaryDirectory(dir=self._folder) as folder:
                jobs = _jobs(home, recipe, recount.assets, outputs, folder)
                if self._is_wanted(recount) and self._execute(recount, jobs, Path(folder)):
                    counts = {asset.key: Counts() for asset in recount.assets}
                    for _, spec in jobs:
                        counts[spec.asset] += read_manifest(spec.output).counts
                    recount.counts = counts
                    return
            with self._lock:
                self._known.pop(name, None)
        except Exception as error:
            recount.error = (
                str(find_full_disk(error, str(self._folder), "TMPDIR") or error) or type(error).__name__
            )

    def _execute(self, recount: Recount, jobs: Sequence[tuple[str, JobSpec[Any]]], folder: Path) -> bool:
        """Run the jobs of a threshold preview in a subprocess. Return False if it was abandoned."""
        plan = folder / "plan.json"
        plan.write_text(json.dumps([(job, spec.model_dump(mode="json")) for job, spec in jobs]))
        command = [sys.executable, "-P", "-m", "nextscale.jobs.plan.what_if.recount", str(plan)]
        with closing(Child(command, grace=0)) as child:
            while child.is_running():
                if not self._is_wanted(recount):
                    return False
                recount.share_done = sum(Path(spec.output, MANIFEST).exists() for _, spec in jobs) / len(jobs)
                time.sleep(0.2)
        if code := child.process.returncode:
            lines = child.printed().splitlines() if code > 0 else []
            raise UserError(lines[-1] if lines else f"the recount ended ({child.how_ended()})")
        return True


def _plan(home: Snapshot, recipe: Recipe, outputs: Sequence[Made]) -> Recount:
    """Choose the stages to rerun for a preview of the record counts under new thresholds.

    These are the stage that wrote `outputs`, and some later stages. A later stage qualifies if it only keeps
    or rejects records, and its other inputs exist. Those must not be measures of only the records that a
    rerun stage kept, because they would lack the records that it keeps now.
    """
    first, *later = select(job_assets(recipe), f"{outputs[0].asset.key}+")
    renewed = {asset.key for asset in later} | {
        key for key, one in home.stages.items() if one.state == "stale"
    }
    assets: dict[str, JobAsset] = {}
    estimated: dict[str, str] = {}
    for asset in (first, *later):
        others = [key for key in asset.inputs if key not in assets]
        follows = asset.only_decides and asset.inputs[0] in assets
        follows &= not any(one.key in others and assets.keys() & one.records_from for one in later)
        if asset is first or (follows and all(home.stages[key].outputs for key in others)):
            assets[asset.key] = asset
            if why := estimated.get(asset.inputs[0]) or next((key for key in others if key in renewed), None):
                estimated[asset.key] = why
    return Recount(list(assets.values()), estimated)


def _jobs(
    home: Snapshot, recipe: Recipe, assets: Sequence[JobAsset], outputs: Sequence[Made], folder: str
) -> list[tuple[str, JobSpec[Any]]]:
    """Build the job name and `JobSpec` for each asset and drop of a trial run under new thresholds.

    The jobs write into `folder`. Each job reads the outputs of the jobs before it, and its other inputs from
    the home.
    """
    locator, jobs = Locator(home.project, home.drops), []
    folders = {
        (key, part): made.folder for key, one in home.stages.items() for part, made in one.outputs.items()
    }
    for drop, asset in ((made.partition, asset) for made in outputs for asset in assets):
        inputs: dict[str, list[str]] = {asset.key: []} if asset.earlier_drops else {}
        for read, partition in locator.read_by(asset, drop):
            if (read.key, partition) not in folders:
                raise UserError("is not finished", f"{read.key} [{partition}]", "Run it first")
            inputs.setdefault(read.key, []).append(folders[read.key, partition])
        output = folders[asset.key, drop] = asset.folder(folder, drop, "recount")
        spec: JobSpec[Any] = JobSpec(
            asset=asset.key,
            partition=drop,
            fingerprint="recount",
            seed=recipe.seed,
            inputs=inputs,
            output=output,
            cache=storage.join(folder, "cache") if asset.earlier_drops else None,
            settings=asset.settings(recipe, drop),
        )
        jobs.append((asset.job, spec))
    return jobs
