"""Define the interface of a job: a function `run(spec, report) -> Manifest`.

The same function runs in the local process and on a cluster. `JobSpec` tells it what to read and where to
write, and `commit` marks its output as finished.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any, cast

from pydantic import BaseModel, ConfigDict, Field, field_serializer

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE, SOURCE_CHANGED, Counts
from nextscale.infra.outputs.document import REDACTED
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, read_table
from nextscale.infra.reporter import Reporter


class Resources(BaseModel):
    """The workers and GPUs that a job may use. They affect the job's speed, never its output."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    workers: int | None = None
    """The number of parallel workers. None uses all cores."""
    gpus: float | None = 0.0
    """The number of GPUs per worker. None means one GPU if any is available."""
    without_workers: bool = False
    """Whether the model runs in the job's own process instead of in workers, so that process gets `gpus`."""
    stage: str | None = Field(default=None, exclude_if=lambda stage: stage is None)
    """A name that the jobs for all drops of one stage have in common. They share `workers` and loaded models.
    """


class Sharing(BaseModel):
    """The outputs whose images a job's tars may refer to, instead of storing these images again."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    folders: tuple[str, ...] = ()
    is_forced: bool = False
    """Whether even small tars and small datasets are shared."""


class JobSpec[S: BaseModel](BaseModel):
    """The complete description of one run of a job: its inputs, settings, output folder and resources.

    `inputs` maps the name of each upstream asset to its finished output folders, in order. `settings` is the
    part of the recipe that determines the job's output. The settings and the hashes of the input manifests
    give the `fingerprint`, which is the name of the folder `output`.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    asset: str
    partition: str | None = None
    fingerprint: str
    version: str = "1"
    """The version of the job's code."""
    earlier_versions: tuple[str, ...] = ()
    """The earlier versions of the job's code whose checkpoints a training may resume from."""
    code_revision: str = Field(default="", exclude_if=lambda label: not label)
    """The user's label for edited code. A training shares no checkpoint with a training of another label."""
    seed: int = 0
    inputs: dict[str, list[str]] = {}
    output: str
    cache: str | None = None
    """The folder for results that other outputs can reuse, such as VLM answers. It never affects the output.
    """
    earlier: tuple[str, ...] = ()
    """The folders of earlier outputs with the same code and settings, to reuse for unchanged records."""
    ancestors: tuple[str, ...] = ()
    """The folders of the packs that the model has been trained on, newest first, if the job needs them."""
    forgotten: str | None = None
    """The URI of the table of images taken down with `nextscale forget`, or None if the home has none."""
    corrections: str | None = Field(default=None, exclude_if=lambda uri: uri is None)
    """The URI of the home's file of corrections, if the job applies them."""
    sharing: Sharing | None = Field(default=None, exclude_if=lambda sharing: sharing is None)
    """The stored images that the job may refer to, if it writes documents in a home that shares images."""
    settings: S
    resources: Resources = Resources()
    inference: Inference = PLAIN_INFERENCE
    """The recipe's settings for batch inference, with `device` already filled in."""

    @field_serializer("settings")
    def _as_declared(self, settings: S) -> dict[str, Any]:
        # Write only the fields that the job reads back. A section may be of a subclass with more fields.
        return settings.model_dump(mode="json")

    def __reduce__(self) -> tuple[Any, ...]:
        # Workers cannot import a class such as `JobSpec[Settings]`, which pydantic creates at run time.
        return partial(JobSpec, **dict(self)), ()


Job = Callable[[JobSpec[Any], Reporter], Manifest]


def commit(
    spec: JobSpec[Any], files: Iterable[FileEntry], counts: Counts, metadata: dict[str, Any]
) -> Manifest:
    """Build and write the manifest of a job's output, which marks the output as finished.

    `counts` must describe the stage's own input records. If source files changed during the run, their number
    is added to the metadata, and so is the number of redacted addresses.
    """
    files = tuple(files)
    if redacted := sum(file.redacted for file in files):
        metadata = metadata | {REDACTED: redacted}
        files = tuple(file.model_copy(update={"redacted": 0}) for file in files)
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
    """Return the output folder of the upstream asset `name`, which must have exactly one folder."""
    (folder,) = spec.inputs[name]
    return folder


def load_job(name: str) -> Job:
    """Import and return the job function with a name of the form `nextscale.jobs.module:function`.

    Raises:
        ValueError: the name is malformed or points outside `nextscale.jobs`.
    """
    module, _, function = name.partition(":")
    if not module.startswith("nextscale.jobs.") or not function:
        raise ValueError(f"job {name!r} is not of the form nextscale.jobs.module:function")
    return cast(Job, getattr(importlib.import_module(module), function))


def spec_type(job: Job) -> type[JobSpec[Any]]:
    """Return the concrete `JobSpec[...]` class that a job function takes, read from its annotations."""
    from typing import get_type_hints

    return cast("type[JobSpec[Any]]", get_type_hints(job)["spec"])
