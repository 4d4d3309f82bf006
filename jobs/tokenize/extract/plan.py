"""Describe an extraction for its workers, and read the documents of its input tars."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from nextscale.infra.config.inference import PLAIN_INFERENCE, Inference
from nextscale.infra.errors import UserError
from nextscale.infra.families import SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.infra.outputs.manifest import FileEntry, Output, read_manifest
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.runtime.attempts import Span
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.tokenize.extract.settings import TokensSettings
from nextscale.jobs.tokenize.extract.used_documents import Share, is_used
from nextscale.model.scales import ScaleSchedule


@dataclass(frozen=True)
class Plan:
    """The settings and inputs that an extraction worker needs.

    For text-only data, there is no image tokenizer and no level.
    """

    output: Output
    tokenizer: str | None
    """The output folder of the finished image tokenizer."""
    tokenizer_hash: str | None
    settings: TokensSettings
    seed: int
    session: str
    """The id of this run of the job, under which attempts are counted; see `jobs.common.runtime.attempts`."""
    inference: Inference = PLAIN_INFERENCE
    shares: tuple[Share, ...] | None = None
    """The subsets of documents to encode with `tokens.only_used`, or None to encode all documents."""
    cache: str | None = None

    def schedules(self) -> tuple[ScaleSchedule, ...]:
        """Return the scale schedules of the extraction's level, or () if it has no level."""
        return self.settings.level.schedules() if self.settings.level else ()

    def documents(self, tar: Tar, span: Span) -> Iterator[tuple[Document, Media]]:
        """Yield a range of a tar's documents with their media, cut to the level's `max_frames` images."""
        for document, media in iter_span(tar, span):
            yield shortened(document, self.settings.max_frames), media

    def is_used(self, document: Document) -> bool:
        """Return whether any stage may train on the document, so that it must be encoded."""
        return self.shares is None or is_used(document, self.shares, self.seed)

    def provenance(self) -> dict[str, Any]:
        """Return the tokenizers and settings that produced the token rows, for the files' metadata."""
        made_by = {
            "tokenizer": self.tokenizer_hash,
            "text_tokenizer": as_compared(self.settings)["text_tokenizer"],
        }
        if self.tokenizer is None:
            return made_by
        tokens = self.settings.tokens
        return {
            **made_by,
            "self_correction": tokens.self_correction.model_dump(),
            "device": tokens.device,
            "level": self.settings.level_name,
            "context_mode": self.settings.context_mode,
            "read_again": self.settings.read_again,
            "seed": self.seed,
        } | ({"views": tokens.views.model_dump()} if tokens.views else {})


@dataclass(frozen=True)
class Tar:
    """A curated tar file, which is the payload of a work unit. `label` identifies it on every machine."""

    folder: str
    entry: FileEntry
    label: str


def tar_units(folders: Sequence[str]) -> list[Unit[Tar]]:
    """Return one work unit for each tar in the finished curation outputs.

    If there are several outputs, each unit's name starts with its output's asset and partition.
    """
    units = []
    for folder in folders:
        manifest = read_manifest(folder)
        place = "-".join(filter(None, [manifest.asset, manifest.partition]))
        prefix = re.sub(r"[^A-Za-z0-9_]+", "-", place) if len(folders) > 1 else ""
        for entry in manifest.files:
            if entry.path.endswith(".tar"):
                name = "-".join(filter(None, [prefix, PurePosixPath(entry.path).stem]))
                label = "/".join(filter(None, [prefix, entry.path]))
                units.append(Unit(name, Tar(folder, entry, label), max(1, entry.rows)))
    return units


def shortened(document: Document, max_frames: int | None) -> Document:
    """Truncate an interleaved document after its first `max_frames` images. Return others unchanged."""
    frames = [n for n, segment in enumerate(document.segments) if isinstance(segment, ImageSegment)]
    if SPECS[document.family].target != "interleaved" or max_frames is None or len(frames) <= max_frames:
        return document
    return document.model_copy(update={"segments": document.segments[: frames[max_frames - 1] + 1]})


def iter_span(tar: Tar, span: Span) -> Iterator[tuple[Document, Media]]:
    """Yield the documents in a span of a tar with their media, holding only one in memory at a time.

    Raises:
        UserError: the tar cannot be read to its end, or has other documents than its manifest counts.
    """
    found, why = 0, ""
    try:
        for pair in CuratedTar(tar.folder, tar.entry.path):
            found += 1
            if span.start < found <= span.end:
                yield pair
    except (tarfile.TarError, ValueError, EOFError) as error:
        why = f", {error}"
    if found != tar.entry.rows:
        what = f"the shard is damaged: {found} of {tar.entry.rows} documents{why}"
        raise UserError(what, storage.join(tar.folder, tar.entry.path), "Remove its folder and curate again")
