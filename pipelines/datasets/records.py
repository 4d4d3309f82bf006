"""Read the records of a dataset export: each curated image with its caption, its licence and its credit."""

from __future__ import annotations

import json
import tarfile
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE
from nextscale.infra.document import Document, ImageSegment, TextSegment, format_id
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import read_manifest, read_table
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.jobs.curate.redaction.apply import redact
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN
from nextscale.jobs.curate.scores.licences import Unlicensed, values_of
from nextscale.jobs.formats.curated_tars import Media, iter_unit
from nextscale.jobs.media.portable import make_portable
from nextscale.jobs.recipe import Recipe

ASSET = "t2i/captioned"

_AUTHOR = (
    "author",
    "authors",
    "creator",
    "artist",
    "photographer",
    "ownername",
    "unickname",
    "credit",
    "attribution",
)
_ORIGIN = ("pageurl", "foreignlandingurl", "urlsource", "sourceurl", "origin", "url", "imageurl")
"""The metadata keys that may hold an image's source URL, in order of preference.

The keys are written with letters only, so `page_url` appears as `pageurl`.
"""


@dataclass(frozen=True)
class ExportedImage:
    """One exported image: its encoded bytes, its file extension and its metadata columns.

    `key` is the sample id. The source's file name is not used, as it may repeat or point outside the folder.
    """

    key: str
    suffix: str
    data: bytes
    columns: dict[str, Any]


@dataclass
class Records:
    """A reader of the images in finished `t2i/captioned` folders, which counts what it reads and skips.

    Attributes:
        removed: the names of files that were deleted from the source. Their images are left out.
        fetched: the output folders of `t2i/fetched`, which have the images' URLs.
        report: the reporter that receives the number of images read.
    """

    recipe: Recipe
    folders: Sequence[str]
    removed: Collection[str] = ()
    fetched: Sequence[str] = ()
    report: Reporter = field(default_factory=SilentReporter)
    left_out: Counter[str] = field(default_factory=Counter)
    licences: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The number of exported images, by the pair (source part, licence).

    The part names one of the sources in a mix of sources. It is empty if the source is not a mix.
    """
    converted: int = 0

    def read(self, one_format: bool = False) -> Iterator[ExportedImage]:
        """Yield each curated image once, skipping forgotten images and images deleted from the source.

        With `one_format`, all images get the same format: PNG if all of them are PNG, else JPEG.

        Raises:
            UserError: a tar is damaged.
        """
        forgotten, suffix = set(self.recipe.forgotten), self._common_format() if one_format else None
        seen, done, total = set[int](), 0, sum(read_manifest(one).counts.kept for one in self.folders)
        self.report.progress(done, total, "images")
        for folder, fetched in zip(self.folders, self.fetched or [""] * len(self.folders), strict=True):
            metadata = _column(folder, "metadata")
            urls = _column(fetched, "url") if fetched else {}
            for document, media in _documents(folder):
                key, source = format_id(document.sample_id), document.metadata.get("source", "")
                if key in forgotten:
                    self.left_out["forgotten"] += 1
                elif source in self.removed or source.partition("#")[0] in self.removed:
                    self.left_out["deleted from the source"] += 1
                elif document.sample_id in seen:  # Without `across_drops`, an image can be in two drops.
                    self.left_out["repeated"] += 1
                else:
                    seen.add(document.sample_id)
                    said = {"url": urls.get(source)} | json.loads(metadata.get(source) or "{}")
                    yield self._exported(document, media, said, suffix)
                self.report.progress(done := done + 1, total, "images")

    def _common_format(self) -> str:
        tables = (read_table(storage.join(one, CATALOGUE), ["format", "unit"]) for one in self.folders)
        found = {
            one for table in tables for one in table.filter(table["unit"].is_valid())["format"].to_pylist()
        }
        return "png" if found == {"png"} else "jpg"

    def _exported(
        self, document: Document, media: Media, said: Mapping[str, Any], wanted: str | None
    ) -> ExportedImage:
        (caption,) = (one for one in document.segments if isinstance(one, TextSegment))
        (image,) = (one for one in document.segments if isinstance(one, ImageSegment))
        redaction, source = self.recipe.curation.redact, document.metadata.get("source", "")
        suffix, data = make_portable(media[image.member], redaction is not None, wanted)
        self.converted += not image.member.endswith(suffix)
        ((_, licence),) = self._licensor([said], [source])
        self.licences[source.partition("/")[0] if self.recipe.sources.t2i.kind == "mix" else "", licence] += 1
        columns = {"text": caption.text, "source": source, "topic": document.metadata.get("topic")}
        columns |= {"width": image.width, "height": image.height, "license": licence}
        credit = {"author": redact(_text(said, _AUTHOR), redaction), "origin": _text(said, _ORIGIN)}
        return ExportedImage(format_id(document.sample_id), suffix, data, columns | credit)

    @cached_property
    def _licensor(self) -> Unlicensed:
        own = (one._builtin for one in self.recipe.curation.t2i.scores.values() if one._label == COLUMN)
        options = next(own, None)
        return Unlicensed(**options.model_dump()) if options else Unlicensed(None, UNKNOWN, {}, None)


def _column(folder: str, name: str) -> dict[str, str | None]:
    """Return one column of a folder's catalogue, by source name.

    The values are None if the catalogue comes from an early release that lacks the column.
    """
    rows = read_table(storage.join(folder, CATALOGUE), ["source", name]).to_pylist()
    return {row["source"]: row.get(name) for row in rows}


def _text(metadata: Mapping[str, Any], keys: Sequence[str]) -> str:
    """Return the first non-empty metadata value among `keys` as text, or an empty string.

    The result is never None, because `datasets` infers the type of a column from its first rows.
    """
    return next(filter(None, map(_in_words, values_of(metadata, keys))), "")


def _in_words(value: Any) -> str:
    if isinstance(value, list):
        return ", ".join(filter(None, map(_in_words, value)))
    value = value.get("name") or value.get("value") if isinstance(value, dict) else value
    return "" if value is None else str(value).strip()


def _documents(folder: str) -> Iterator[tuple[Document, Media]]:
    fix = f"Delete this folder, then run: nextscale run --select {ASSET}"
    manifest, found = read_manifest(folder), 0
    try:
        for tar in manifest.paths(".tar"):
            for pair in iter_unit(folder, tar):
                found += 1
                yield pair
    except (tarfile.TarError, ValueError) as error:
        raise UserError(f"{tar} is damaged", folder, fix) from error
    if found != manifest.counts.kept:  # A tar that is truncated between two members reads without an error.
        raise UserError(f"its tars have {found:,} of {manifest.counts.kept:,} images", folder, fix)
