"""What to extract, from which inputs, and with which settings."""

from __future__ import annotations

import re
import tarfile
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import PurePosixPath
from typing import Any

from nextscale.infra import storage
from nextscale.infra.document import Document, ImageSegment
from nextscale.infra.errors import UserError
from nextscale.infra.inference import Inference
from nextscale.infra.manifest import FileEntry, Output, read_manifest
from nextscale.jobs.extract.settings import TokensSettings
from nextscale.jobs.extract.used_documents import Share, is_used
from nextscale.jobs.fingerprints.places import as_compared
from nextscale.jobs.formats.curated_tars import Media, iter_unit
from nextscale.jobs.runtime.attempts import Span
from nextscale.jobs.runtime.units import Unit
from nextscale.model.scales import ScaleSchedule


@dataclass(frozen=True)
class Plan:
    """Everything a worker needs to know. Without pictures there is no tokenizer and no level."""

    output: Output
    tokenizer: str | None
    """Folder of the finished image tokenizer."""
    tokenizer_hash: str | None
    settings: TokensSettings
    seed: int
    session: str
    """The session, see `jobs.runtime.attempts`."""
    inference: Inference = Inference()  # noqa: RUF009  (frozen)
    shares: tuple[Share, ...] | None = None
    """Those of the documents that are encoded; None: all."""
    cache: str | None = None

    def schedules(self) -> tuple[ScaleSchedule, ...]:
        """The schedules of the level."""
        return self.settings.level.schedules() if self.settings.level else ()

    def documents(self, tar: Tar, span: Span) -> Iterator[tuple[Document, Media]]:
        """The documents of a span of a tar, see `iter_span`; of videos only the level's number of frames."""
        for document, media in iter_span(tar, span):
            yield shortened(document, self.settings.max_frames), media

    def is_used(self, document: Document) -> bool:
        """Whether some stage may train on a document."""
        return self.shares is None or is_used(document, self.shares, self.seed)

    def provenance(self) -> dict[str, Any]:
        """The provenance of the rows, for the files' metadata."""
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
    """A curated tar: the payload of a unit. `label` is its name on every machine."""

    folder: str
    entry: FileEntry
    label: str


def tar_units(folders: Sequence[str]) -> list[Unit[Tar]]:
    """A unit for each tar of finished curated folders; if there are several folders, its name includes the
    folder."""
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
    """A video document up to its last frame that may be used; any other document as it is."""
    frames = [n for n, segment in enumerate(document.segments) if isinstance(segment, ImageSegment)]
    if document.family != "video" or max_frames is None or len(frames) <= max_frames:
        return document
    return document.model_copy(update={"segments": document.segments[: frames[max_frames - 1] + 1]})


def iter_span(tar: Tar, span: Span) -> Iterator[tuple[Document, Media]]:
    """The documents of a span of a tar; one in memory at a time.

    Raises:
        UserError: the tar cannot be read to its end. One truncated between members just looks shorter.
    """
    found, why = 0, ""
    try:
        for pair in iter_unit(tar.folder, tar.entry.path):
            found += 1
            if span.start < found <= span.end:
                yield pair
    except (tarfile.TarError, ValueError, EOFError) as error:
        why = f", {error}"
    if found != tar.entry.rows:
        what = f"the shard is damaged: {found} of {tar.entry.rows} documents{why}"
        raise UserError(what, storage.join(tar.folder, tar.entry.path), "Remove its folder and curate again")
