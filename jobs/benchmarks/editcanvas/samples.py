"""A folder of EditCanvas samples: `samples.jsonl`, with a line for each, and the images that it names."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from pathlib import PurePosixPath

from pydantic import BaseModel, Field, ValidationError, field_validator

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import digest
from nextscale.infra.text import decode_file, split_lines
from nextscale.jobs.benchmarks.settings import _Category

INDEX = "samples.jsonl"

MAX_BYTES = 64 << 20
"""Of an image, and of the index."""


class Sample(BaseModel, frozen=True):
    """An image and an instruction. A line may have other keys, too."""

    image: str
    """Its path below the folder."""
    category: _Category
    task: str = ""
    instruction: str = Field(pattern=r"\S")
    id: str = ""
    """For the review page; a run always computes it anew with `id_of`."""
    source: str = ""
    """The file that the image was copied from."""

    @field_validator("image")
    @classmethod
    def _is_inside(cls, path: str) -> str:
        if storage.is_absolute(path) or ".." in PurePosixPath(path).parts:
            raise ValueError("must be a path below the folder")
        return path


def id_of(sample: Sample, image: bytes) -> str:
    """16 hex digits that name a sample by its content, so a decision never passes to another instruction."""
    return digest([hashlib.sha256(image).hexdigest(), sample.category, sample.instruction])[:16]


def read_samples(folder: str) -> Iterator[Sample]:
    """The samples of a folder, in order.

    Raises:
        UserError: it has no index, or a line is no sample.
    """
    uri = storage.join(folder, INDEX)
    if not storage.exists(uri):
        fix = "Specify a folder of samples, or replace `dataset` with `make`: see docs/benchmarks.md"
        raise UserError(f"has no {INDEX}: the benchmark has not been built yet", folder, fix)
    for number, line in enumerate(split_lines(decode_file(storage.read_bytes(uri, MAX_BYTES))), start=1):
        try:
            if line.strip():
                yield Sample.model_validate_json(line)
        except ValidationError as error:
            first = error.errors()[0]
            what = ": ".join([*map(str, first["loc"]), first["msg"]])
            raise UserError(what, f"{uri}, line {number}", "docs/benchmarks.md has the format") from error
