"""Read a folder of EditCanvas samples: `samples.jsonl` with one line per sample, and the images it names."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import PurePosixPath

from pydantic import BaseModel, Field, ValidationError, field_validator

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.text import decode_file, split_lines
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.benchmarks.settings import _Category

INDEX = "samples.jsonl"

MAX_BYTES = 64 << 20
"""The maximum size of an image file, and of `samples.jsonl`, in bytes."""


class Sample(BaseModel, frozen=True):
    """One EditCanvas sample, an image with an instruction, as stored in a line of `samples.jsonl`.

    Other keys in the line are ignored.
    """

    image: str
    """The path of the sample's image, relative to the folder of samples."""
    category: _Category
    task: str = ""
    instruction: str = Field(pattern=r"\S")
    id: str = ""
    """The sample's id for the review page. A run ignores it, and recomputes it with `id_of`."""
    source: str = ""
    """The name of the original file that the image was copied from."""

    @field_validator("image")
    @classmethod
    def _is_inside(cls, path: str) -> str:
        if storage.is_absolute(path) or ".." in PurePosixPath(path).parts:
            raise ValueError("must be a path below the folder")
        return path


def id_of(sample: Sample, image: bytes) -> str:
    """Return a sample's id: 16 hex digits that are hashed from its image, category and instruction.

    A review decision therefore never carries over to a different instruction.
    """
    return digest([hashlib.sha256(image).hexdigest(), sample.category, sample.instruction])[:16]


def read_samples(folder: str) -> Iterator[Sample]:
    """Yield the samples in a folder's `samples.jsonl`, in order.

    Raises:
        UserError: the folder has no `samples.jsonl`, or a line is not a valid sample.
    """
    uri = storage.join(folder, INDEX)
    if not storage.exists(uri):
        fix = "Specify a folder of samples, or replace `dataset` with `make`: docs/reference/benchmarks.md"
        raise UserError(f"has no {INDEX}: the benchmark has not been built yet", folder, fix)
    for number, line in enumerate(split_lines(decode_file(storage.read_bytes(uri, MAX_BYTES))), start=1):
        try:
            if line.strip():
                yield Sample.model_validate_json(line)
        except ValidationError as error:
            first = error.errors()[0]
            what = ": ".join([*map(str, first["loc"]), first["msg"]])
            raise UserError(
                what, f"{uri}, line {number}", "docs/reference/benchmarks.md has the format"
            ) from error
