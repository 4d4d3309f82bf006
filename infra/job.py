"""The job interface: `run(spec, report) -> Manifest`, the same function wherever it runs."""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, Generic, TypeVar, cast

from pydantic import BaseModel, ConfigDict, field_serializer

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE, SOURCE_CHANGED, Counts
from nextscale.infra.compat.job_names import resolve_job_module
from nextscale.infra.inference import Inference
from nextscale.infra.manifest import FileEntry, Manifest, Output, read_table
from nextscale.infra.reporter import Reporter

S = TypeVar("S", bound=BaseModel)


class Resources(BaseModel):
    """What a job may use. This affects the job's speed, never its output."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    workers: int | None = None
    """Parallel workers; None uses all cores."""
    gpus: float | None = 0.0
    """GPUs per worker; None stands for one if there are any."""
    without_workers: bool = False
    """Whether the job's own process runs the model, and so needs these GPUs."""


class JobSpec(BaseModel, Generic[S]):
    """Everything a job needs to know.

    `inputs` maps an upstream asset's name to the output folders that hold its manifests, in order.
    `settings` is the part of the recipe that determines the job's output; together with the hashes of
    the input manifests it gives the fingerprint that names `output`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    asset: str
    partition: str | None = None
    fingerprint: str
    version: str = "1"
    """Version of the job's code."""
    earlier_versions: tuple[str, ...] = ()
    """Versions of the job's code whose checkpoints a training may continue."""
    seed: int = 0
    inputs: dict[str, list[str]] = {}
    output: str
    cache: str | None = None
    """Folder for what other outputs can reuse, such as a model's answers; never affects the output."""
    earlier: tuple[str, ...] = ()
    """Outputs of the same code and settings, from which the results of unchanged records are taken."""
    forgotten: str | None = None
    """The table of the home's forgotten images, if it has any."""
    settings: S
    resources: Resources = Resources()
    inference: Inference = Inference()
    """How networks run over records; its `device` is filled in."""

    @field_serializer("settings")
    def _as_declared(self, settings: S) -> dict[str, Any]:
        # With the fields that the job will read back: a section may be of a subclass that has more.
        return settings.model_dump(mode="json")

    def __reduce__(self) -> tuple[Any, ...]:
        # Workers cannot import a class such as `JobSpec[Settings]`: it exists only where it was made.
        return partial(JobSpec, **dict(self)), ()


Job = Callable[[JobSpec[Any], Reporter], Manifest]


def commit(
    spec: JobSpec[Any], files: Iterable[FileEntry], counts: Counts, metadata: dict[str, Any]
) -> Manifest:
    """Publish a stage's manifest. Counts are those of the stage's own input records."""
    files = tuple(files)
    if counts.errored and any(file.path == CATALOGUE for file in files):
        reasons = read_table(storage.join(spec.output, CATALOGUE), ["reason"])["reason"].to_pylist()
        if changed := reasons.count(SOURCE_CHANGED):
            metadata = metadata | {SOURCE_CHANGED: changed}
    return Output(spec.output).commit(
        Manifest(
            asset=spec.asset,
            partition=spec.partition,
            fingerprint=spec.fingerprint,
            files=files,
            counts=counts,
            metadata=metadata,
        )
    )


def only_input(spec: JobSpec[Any], name: str) -> str:
    """The only output folder of an upstream stage."""
    (folder,) = spec.inputs[name]
    return folder


def load_job(name: str) -> Job:
    """The function behind a job's name, `nextscale.jobs.module:function`; imports its module.

    Raises:
        ValueError: the name is malformed or points outside `jobs`.
    """
    module, _, function = name.partition(":")
    if not module.startswith("nextscale.jobs.") or not function:
        raise ValueError(f"job {name!r} is not of the form nextscale.jobs.module:function")
    return cast(Job, getattr(importlib.import_module(resolve_job_module(module)), function))


def spec_type(job: Job) -> type[JobSpec[Any]]:
    """The concrete JobSpec[...] that a job takes, read from its annotations."""
    from typing import get_type_hints

    return cast("type[JobSpec[Any]]", get_type_hints(job)["spec"])
