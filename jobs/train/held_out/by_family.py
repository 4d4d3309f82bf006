"""Store each family's held-out loss beside its best value so far, and decide whether it has clearly risen.

A training writes one small file for each measurement. The files are not in its manifest, and the newest one
is all that a resumed training or a run's summary needs. Losses are in nats per token, without the weights of
the scales. This module does not import torch.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from functools import lru_cache
from statistics import fmean, median_low, stdev
from typing import Literal

from pydantic import BaseModel, ValidationError

from nextscale.infra.files import storage
from nextscale.jobs.common.training.checkpoints.files import files_by_step, is_finished
from nextscale.jobs.common.training.reporting.run_files import name_of
from nextscale.jobs.train.settings import MIN_RISE, MIN_RISE_NATS

LARGE_RISE = 3
"""The multiple of the smallest rise that is clear without a t-test, if most documents show it."""

_CONFIDENCE = 0.975

_FOLDER, _FILE = "held-out", re.compile(r".*/families-([0-9]{8})\.json")


class Source(BaseModel):
    """The weights on which a loss was measured: a training of the home, or a base model."""

    training: str | None = None
    """The training as `<stage>/<fingerprint>`, which stays valid if the home is moved."""
    steps: tuple[int, ...] = ()
    """The step of the training's checkpoint, or the steps of an average. Empty for its final model."""
    base: str | None = None
    """The name of an exported base model. If `training` is None too, `--model` cannot select the weights."""

    @classmethod
    def of_training(cls, folder: str, steps: Sequence[int] = ()) -> Source:
        """Refer to the final model, or to checkpoints, of the training in a folder."""
        return cls(training="/".join(folder.rstrip("/").split("/")[-2:]), steps=tuple(steps))

    def locate(self, run: str) -> str | None:
        """Return the training's folder, given the folder of any training in the same home."""
        return self.training and f"{run.rstrip('/').rsplit('/', 2)[0]}/{self.training}"

    def find_name(self, run: str) -> str | None:
        """Return the name by which `--model` finds the weights, or None if they do not exist.

        `run` is the folder of any training in the same home.
        """
        if not (folder := self.locate(run)):
            return self.base and self.base.removesuffix("/transformer")
        if not self.steps:
            return name_of(folder) if storage.exists(storage.join(folder, "model/config.json")) else None
        found = files_by_step(folder)
        if all(step in found and is_finished(folder, step, found[step]) for step in self.steps):
            return f"{name_of(folder)}@{'+'.join(map(str, self.steps))}"
        return None


class Measurement(BaseModel):
    """One family's held-out loss after a step."""

    step: int
    source: Source
    loss: float
    by_document: list[float]
    """The loss of each document, in the order of the documents' hashes."""

    def is_clearly_above(self, best: Measurement) -> bool:
        """Return whether this loss exceeds the loss of `best` on the same documents, beyond noise.

        The rise must have a minimum size. A paired t-test must also confirm it, or more than half of the
        documents must show a large rise. The t-test alone would miss a large but uneven rise in a few
        documents, and cannot judge a single document.
        """
        least = max(MIN_RISE_NATS, MIN_RISE * best.loss)
        if self.loss - best.loss < least:
            return False
        rises = [now - then for now, then in zip(self.by_document, best.by_document, strict=True)]
        if median_low(rises) >= LARGE_RISE * least:
            return True
        if len(rises) == 1:
            return False
        from scipy.special import stdtrit  # This import is slow, and most trainings never need it.

        quantile = float(stdtrit(len(rises) - 1, _CONFIDENCE))
        return fmean(rises) > quantile * stdev(rises) / math.sqrt(len(rises))


class FamilyLoss(BaseModel):
    """The course of one family's held-out loss in a training."""

    documents: str
    """A hash of the measured documents. Only losses with the same hash are comparable."""
    start: Measurement
    """The first measurement, which precedes step 1 unless the training went on from another's checkpoint."""
    best: Measurement
    latest: Measurement
    risen_at: int | None = None
    """The first step at which the loss was clearly above its best value, or None."""

    @property
    def has_risen(self) -> bool:
        """Whether the latest loss is clearly above the best one."""
        return self.latest.is_clearly_above(self.best)

    def describe_rise(self, family: str) -> str:
        """Describe the best loss and the latest loss, each with its step."""
        best, latest = self.best, self.latest
        then = f"at step {best.step:,}" if best.step else "before step 1"
        return (
            f"the held-out loss of {family} has risen from {best.loss:.2f} {then} "
            f"to {latest.loss:.2f} at step {latest.step:,}"
        )


class _File(BaseModel):
    format: Literal[1] = 1
    families: dict[str, FamilyLoss]


def publish_family_losses(run: str, step: int, families: dict[str, FamilyLoss]) -> None:
    """Write the course of each family's loss up to a step of a run."""
    uri = storage.join(run, _FOLDER, f"families-{step:08d}.json")
    storage.publish_bytes(uri, _File(families=families).model_dump_json().encode())


def read_family_losses(run: str, step: int) -> dict[str, FamilyLoss]:
    """Read the course of each family's loss up to a step of a run.

    The result is empty if the run has measured nothing by then, or if the file is unreadable.
    """
    uris = (file.uri for file in storage.list_files(storage.join(run, _FOLDER)))
    earlier = [uri for uri in uris if (found := _FILE.fullmatch(uri)) and int(found[1]) <= step]
    try:
        return _File.model_validate_json(storage.read_bytes(max(earlier))).families if earlier else {}
    except ValidationError:
        return {}


def read_family_curves(run: str) -> dict[str, dict[int, float]]:
    """Read each family's held-out loss by step. Step 0 is the measurement before the first step."""
    curves: dict[str, dict[int, float]] = {}
    for file in sorted(storage.list_files(storage.join(run, _FOLDER)), key=lambda file: file.uri):
        if _FILE.fullmatch(file.uri):
            for family, points in _read_points(file.uri, file.version).items():
                curves.setdefault(family, {}).update(points)
    return {family: dict(sorted(points.items())) for family, points in curves.items()}


@lru_cache(maxsize=10_000)
def _read_points(uri: str, _version: str) -> dict[str, dict[int, float]]:
    """Read each family's losses by step from one file. The web UI polls all files, so they are cached."""
    try:
        families = _File.model_validate_json(storage.find_bytes(uri) or b"").families
    except ValidationError:
        return {}
    # A continued training has no files for its earlier steps, but knows their first and their best loss.
    return {
        family: {point.step: point.loss for point in (one.start, one.best, one.latest)}
        for family, one in families.items()
    }
