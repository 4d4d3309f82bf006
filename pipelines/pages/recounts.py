"""Count duplicates and quotas under other thresholds: the real jobs run, into a temporary folder.

They run in a process of their own, one recount at a time, and only while a page waits for the result.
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
from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.manifest import MANIFEST, digest, read_manifest
from nextscale.infra.processes import Child
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.pages.home import Made, Snapshot

PATIENCE_SECONDS = 5
"""A recount that nobody has asked about for so long gives way to another."""

KEPT = 200
"""How many results are remembered."""


@dataclass
class Recount:
    """What some stages would decide."""

    assets: list[JobAsset]
    estimated: dict[str, str]
    """Stages with an input that a run would make anew, such as embeddings by a retrained encoder; its key."""
    counts: dict[str, Counts] | None = None
    """By asset; None until it has finished."""
    share_done: float = 0.0
    error: str = ""
    asked: float = field(default_factory=time.monotonic)


class Recounts:
    """Runs recounts, and remembers their results."""

    def __init__(self, folder: Path) -> None:
        self._folder, self._lock = folder, threading.Lock()
        self._known: dict[str, Recount] = {}
        self._thread = ThreadPoolExecutor(1)
        self._last_asked = 0.0
        """About any that has not finished."""

    def ask(self, home: Snapshot, recipe: Recipe, outputs: Sequence[Made]) -> Recount:
        """How the recount of a stage's outputs under a recipe stands; it is started if need be."""
        name = digest([home.version, recipe.model_dump(mode="json"), [made.folder for made in outputs]])
        with self._lock:
            if name not in self._known:
                self._known = dict(list(self._known.items())[-KEPT:]) | {name: _plan(home, recipe, outputs)}
                self._thread.submit(self._run, name, self._known[name], home, recipe, outputs)
            recount = self._known[name]
            if recount.error:
                del self._known[name]  # so that it can be tried again
            elif recount.counts is None:
                recount.asked = self._last_asked = time.monotonic()
            return recount

    def close(self) -> None:
        """Give up all recounts."""
        self._last_asked = float("inf")
        self._thread.shutdown()

    def _is_wanted(self, recount: Recount) -> bool:
        # Browsers slow down the tabs that are not looked at, to one request a minute.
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
            recount.error = str(error) or type(error).__name__

    def _execute(self, recount: Recount, jobs: Sequence[tuple[str, JobSpec[Any]]], folder: Path) -> bool:
        """Run the jobs; return False if they were given up."""
        plan = folder / "plan.json"
        plan.write_text(json.dumps([(job, spec.model_dump(mode="json")) for job, spec in jobs]))
        command = [sys.executable, "-P", "-m", "nextscale.jobs.what_if.recount", str(plan)]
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
    """The stage, and those after it that only decide and whose other inputs exist."""
    first, *later = select(job_assets(recipe), f"{outputs[0].asset.key}+")
    renewed = {asset.key for asset in later} | {
        key for key, one in home.stages.items() if one.state == "stale"
    }
    assets: dict[str, JobAsset] = {}
    estimated: dict[str, str] = {}
    for asset in (first, *later):
        others = [key for key in asset.inputs if key not in assets]
        follows = asset.only_decides and asset.inputs[0] in assets
        if asset is first or (follows and all(home.stages[key].outputs for key in others)):
            assets[asset.key] = asset
            if why := estimated.get(asset.inputs[0]) or next((key for key in others if key in renewed), None):
                estimated[asset.key] = why
    return Recount(list(assets.values()), estimated)


def _jobs(
    home: Snapshot, recipe: Recipe, assets: Sequence[JobAsset], outputs: Sequence[Made], folder: str
) -> list[tuple[str, JobSpec[Any]]]:
    """Each job with its spec. It reads what the jobs before it wrote, and the rest from the home."""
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
