"""Finished outputs that tests of later jobs start from: small, but produced by the real code."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any

from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id, sample_id
from nextscale.infra.outputs.manifest import INPUTS, FileEntry, Manifest, Output, input_hashes, read_manifest
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.formats.curated_tars import Media, iter_unit, tar_bytes
from nextscale.jobs.common.models.load import transformer_config
from nextscale.jobs.common.models.settings import Model, ModelSizes
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.model.exports.text_loading import load_text
from nextscale.model.levels import Level
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.model import NextScaleTransformer


class KilledError(Exception):
    """Simulates the end of the process: nothing after it runs."""


class KillAt(SilentReporter):
    """Ends a training when the figures of a step are reported."""

    def __init__(self, step: int) -> None:
        self.step = step

    def figures(self, step: int, values: dict[str, float]) -> None:
        if step == self.step:
            raise KilledError


LEVEL = Level(schedule=[1, 2, 3, 4], cell=16)
"""Pictures of 64x64 pixels, in the cells of the `tiny` tokenizer."""

TINY_MODEL = Model(preset="tiny")
NARROW_MODEL = Model(preset="tiny", sizes=ModelSizes(hidden=48, layers=2, intermediate=64))
"""Several times as fast, for tests in which the transformer's size does not matter."""


def commit(folder: Path, asset: str, files: list[FileEntry], total: int = 0, **metadata: Any) -> str:
    """Publish a manifest for existing files; return the folder."""
    manifest = Manifest(
        asset=asset,
        partition=None,
        fingerprint="f",
        files=tuple(files),
        counts=Counts(total=total, kept=total),
        metadata=metadata,
    )
    Output(str(folder)).commit(manifest)
    return str(folder)


def publish_tokenizer(folder: Path, seed: int = 0) -> str:
    """Publish an untrained `tokenizer/joint`."""
    config = TokenizerConfig(**{**vars(TokenizerConfig.preset("tiny")), "seed": seed})
    ImageTokenizer(config).save_pretrained(folder / "data")
    return commit(folder, "tokenizer/joint", _entries(folder))


def publish_transformer(
    folder: Path,
    stage: str = "pretrain",
    inputs: Mapping[str, Sequence[str]] | None = None,
    model: Model = TINY_MODEL,
) -> str:
    """Publish an untrained `training/<stage>` that records the given inputs."""
    text = load_text("builtin")
    config = transformer_config(model, text, TokenizerConfig.preset("tiny"))
    NextScaleTransformer(config).save_pretrained(folder / "data")
    return commit(folder, f"training/{stage}", _entries(folder), **{INPUTS: input_hashes(inputs or {})})


def publish_captioned(folder: Path, units: dict[str, range]) -> str:
    """Publish a `t2i/captioned` of scenes, by unit."""
    output = Output(str(folder))
    entries = []
    for name, places in units.items():
        documents = [curated_scene(place) for place in places]
        entries.append(output.publish(f"data/{name}.tar", tar_bytes(documents), len(documents)))
    return commit(folder, "t2i/captioned", entries, sum(map(len, units.values())))


def iter_documents(folder: str) -> Iterator[tuple[Document, Media]]:
    """Every document of a finished folder, with its media."""
    for path in read_manifest(folder).paths(".tar"):
        yield from iter_unit(folder, path)


def curated_scene(place: int) -> tuple[Document, Media]:
    """A scene as curation publishes it."""
    sample = make_sample(0, place, 64)
    id_ = sample_id("t2i", [sample.caption.encode(), sample.png])
    member = f"{format_id(id_)}.0.png"
    sha256 = hashlib.sha256(sample.png).hexdigest()
    picture = ImageSegment(member=member, width=64, height=64, sha256=sha256)
    metadata: dict[str, Any] = {"source": f"scenes#{place}", "topic": "other", "truth": None}
    segments = (TextSegment(text=sample.caption), picture)
    document = Document(sample_id=id_, family="t2i", segments=segments, metadata=metadata)
    return document, {member: sample.png}


def _entries(folder: Path) -> list[FileEntry]:
    """Entries for the files that a model wrote itself."""
    return [
        FileEntry(
            path=str(path.relative_to(folder)),
            bytes=path.stat().st_size,
            sha256=hashlib.sha256(path.read_bytes()).hexdigest(),
        )
        for path in sorted((folder / "data").iterdir())
    ]
