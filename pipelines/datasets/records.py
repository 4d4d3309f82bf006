"""Read the records of a dataset export: a family's curated documents, with licences and credits."""

from __future__ import annotations

import json
import tarfile
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property, partial
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.families import BASE_FAMILY, BUILT_FROM, SOURCE_SPECS, SPECS
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id
from nextscale.infra.outputs.manifest import read_manifest, read_table
from nextscale.infra.outputs.splits import NEAR_VALIDATION, SPLIT, TEST, TRAIN, VALIDATION
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.jobs.common.formats.curated_tars import Media, iter_unit
from nextscale.jobs.common.media.portable import make_portable
from nextscale.jobs.curate.behaviour import Row, load_behaviour
from nextscale.jobs.curate.corrections.settings import captioned_folders
from nextscale.jobs.curate.scores.licence_settings import COLUMN, UNKNOWN
from nextscale.jobs.curate.scores.licences import Unlicensed, join_licences, values_of
from nextscale.jobs.curate.split_copies import find_split_copies
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.datasets.choices import Images
from nextscale.pipelines.datasets.fallback_captions import FallbackCaptions
from nextscale.pipelines.datasets.originals import CroppedImages
from nextscale.pipelines.datasets.private_texts import TextCleaner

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


@dataclass(frozen=True)
class _RawRecord:
    """A source's record that a document was made from, with its URL and its metadata as JSON."""

    family: str
    source: str
    url: str | None = None
    metadata: str | None = None


@dataclass
class Records:
    """A reader of one family's curated documents, which counts what it reads and skips.

    Attributes:
        assets: the keys of the assets to export, which write the family's documents or correct them.
        folders: the finished output folders of every asset, by key.
        removed: the names of files that were deleted from each family's source. Their records are left out.
        report: the reporter that receives the number of documents read.
        only: the sample ids of the documents to export, or None for all.
        images: whether a cropped image is exported as its crop or as its original.
    """

    recipe: Recipe
    family: str
    assets: Sequence[str]
    folders: Mapping[str, Sequence[str]]
    removed: Mapping[str, Collection[str]] = field(default_factory=dict)
    report: Reporter = field(default_factory=SilentReporter)
    only: Collection[int] | None = None
    images: Images = "crops"
    left_out: Counter[str] = field(default_factory=Counter)
    licences: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The number of exported documents, by the pair (source, licence).

    The source is a family's name, followed by the name of the part if the source is a mix.
    """
    converted: int = 0
    cropped: int = 0
    _done: int = 0
    _has_seen_validation: bool = False
    _split_copies: dict[str, Collection[str]] = field(default_factory=dict)

    @property
    def _images(self) -> Sequence[str]:
        return captioned_folders(self.folders)

    @property
    def keeps_credits(self) -> bool:
        """Whether image files keep their artist and copyright notice."""
        return not self.cleaner.redacts_credits

    @cached_property
    def cleaner(self) -> TextCleaner:
        """The filter that every exported text passes through."""
        return TextCleaner(self.recipe.curation.redact)

    @cached_property
    def fallbacks(self) -> FallbackCaptions:
        """The counts of the exported captions that are only a folder's name, or a placeholder."""
        return FallbackCaptions(self.recipe.curation.t2i.captions)

    @property
    def summary(self) -> str:
        """One line with the number of exported documents, and everything that was left out or changed."""
        written = self.licences.total()
        notes = list(self.fallbacks.describe())
        notes += [f"{number:,} {why} and left out" for why, number in self.left_out.items()]
        notes += [f"{self.converted:,} converted to JPEG or PNG"] * bool(self.converted)
        notes += [f"{self.cropped:,} cropped as for training (originals can be exported)"] * bool(
            self.cropped
        )
        if addresses := self.cleaner.addresses:
            notes.append(f"{addresses:,} e-mail address{'es' * (addresses != 1)} redacted")
        if texts := self.cleaner.texts_with_secrets:
            notes.append(f"passwords or tokens removed from the URLs in {texts:,} text{'s' * (texts != 1)}")
        return "; ".join([f"{written:,} {SPECS[self.family].noun}{'s' * (written != 1)}", *notes])

    def iter_splits(self) -> Iterator[str]:
        """Yield `train`, and then `validation` if reading the training split has passed such a document."""
        yield TRAIN
        if self._has_seen_validation:
            yield VALIDATION

    def has_validation_images(self) -> bool:
        """Return whether any curated image is in its dataset's validation split, without reading the tars."""
        return any(VALIDATION in _column(folder, SPLIT).values() for folder in self._images)

    def read(self, one_format: bool = False, split: str = TRAIN) -> Iterator[ExportedImage]:
        """Yield each curated `t2i` image of a split once, unless it is forgotten or was deleted.

        With `one_format`, all images get the same format: PNG if all of them are PNG, else JPEG.

        Raises:
            UserError: a tar is damaged.
        """
        wanted = self._common_format() if one_format else None
        for document, media, credit in self._read_documents(split):
            (image,) = (one for one in document.segments if isinstance(one, ImageSegment))
            columns = self.cleaner.clean_row(load_behaviour(self.family).build_export_row(document, [{}]))
            del columns["image"]
            suffix, data = self._convert(image, media, wanted)
            yield ExportedImage(format_id(document.sample_id), suffix, data, columns | credit)

    def read_rows(self, split: str = TRAIN) -> Iterator[tuple[Row, int]]:
        """Yield each document of a split as a row of the Parquet schema, with its rough size in bytes."""
        behaviour, is_one_image = (
            load_behaviour(self.family),
            "imagefolder" in SPECS[self.family].export_formats,
        )
        for document, media, credit in self._read_documents(split):
            key = format_id(document.sample_id)
            files = [self._convert(one, media) for one in document.segments if isinstance(one, ImageSegment)]
            images = [
                {"bytes": data, "path": f"{key}.{suffix}" if is_one_image else f"{key}.{n}.{suffix}"}
                for n, (suffix, data) in enumerate(files)
            ]
            # A dialogue may have no images, so its texts count too.
            texts = sum(len(one.text) for one in document.segments if isinstance(one, TextSegment))
            size = (0 if is_one_image else texts) + sum(len(data) for _, data in files)
            labels = {name: document.metadata.get(name) or "" for name in behaviour.export_columns}
            yield self.cleaner.clean_row(labels | behaviour.build_export_row(document, images)) | credit, size

    def _read_documents(self, split: str) -> Iterator[tuple[Document, Media, Row]]:
        """Yield each document of a split that is exported, with its images and its credit columns."""
        forgotten, seen = set(self.recipe.forgotten), set[int]()
        folders = [folder for key in self.assets for folder in self.folders[key]]
        total = sum(read_manifest(one).counts.kept for one in folders)
        unit = f"{SPECS[self.family].noun.split()[-1]}s"
        self.report.progress(self._done, total, unit)
        measured = self.folders.get(SOURCE_SPECS[BASE_FAMILY].measuring_stage, ())
        for folder in folders:
            own = self._read_raw_records(self.family, folder)
            crops = CroppedImages(self.recipe, folder, measured, partial(self._is_wanted, forgotten))
            self._prepare_fallbacks(folder)
            for document, media in _documents(folder):
                is_chosen = self.only is None or document.sample_id in self.only
                is_validation = is_chosen and document.metadata.get(SPLIT) == VALIDATION
                self._has_seen_validation |= is_validation
                if is_validation != (split == VALIDATION):
                    continue
                key, parents = format_id(document.sample_id), document.metadata.get("parents") or []
                made_from = parents if self._parent_families else []
                raw = [self._raw_parents.get(one, _RawRecord(BASE_FAMILY, "")) for one in made_from] or [
                    own.get(key) or _RawRecord(self.family, document.metadata.get("source", ""))
                ]
                if not is_chosen:
                    self.left_out["not selected"] += 1
                elif not forgotten.isdisjoint([key, *parents]):
                    self.left_out["forgotten"] += 1
                elif any(map(self._is_removed, raw)):
                    self.left_out["deleted from the source"] += 1
                elif document.metadata.get(SPLIT) == NEAR_VALIDATION:
                    self.left_out["made from images of both splits"] += 1
                elif not is_validation and any(
                    one.source in self._find_split_copies(one.family) for one in raw
                ):
                    self.left_out["in the validation or test split too"] += 1
                elif document.sample_id in seen:  # Without `across_drops`, an image can be in two drops.
                    self.left_out["repeated"] += 1
                else:
                    seen.add(document.sample_id)
                    self.fallbacks.count(document)
                    yield *self._choose_image(crops, document, media), self._credit(raw)
                self._done += 1
                self.report.progress(self._done, total, unit)

    def _prepare_fallbacks(self, folder: str) -> None:
        """Prepare to count the fallback captions in a folder, if it holds captioned images."""
        if folder in self._images:
            self.fallbacks.open_drop(self.folders["t2i/captioned"][self._images.index(folder)])

    def _find_split_copies(self, family: str) -> Collection[str]:
        """Return the names of a family's training records that are in its other splits too."""
        if family not in self._split_copies:
            measured = (
                self.folders.get(SOURCE_SPECS[family].measuring_stage, ()) if family in SOURCE_SPECS else ()
            )
            self._split_copies[family] = find_split_copies(measured, VALIDATION, TEST)
        return self._split_copies[family]

    def _is_wanted(self, forgotten: Collection[str], sample_id: int, name: str) -> bool:
        is_gone = format_id(sample_id) in forgotten or self._is_removed(_RawRecord(self.family, name))
        return not is_gone and (self.only is None or sample_id in self.only)

    def _choose_image(self, crops: CroppedImages, document: Document, media: Media) -> tuple[Document, Media]:
        """Return a document with its original image if originals are exported, or else count its crop."""
        if document in crops and self.images == "originals":
            return crops.restore(document)
        self.cropped += document in crops
        return document, media

    def _read_raw_records(self, family: str, folder: str) -> dict[str, _RawRecord]:
        """Return the raw record of each document in a folder of a family's documents, by sample id."""
        # Only a record that is a single download has one URL.
        fetched = self.folders.get(f"{family}/fetched") if folder in self._images else None
        urls = _column(fetched[self._images.index(folder)], "url") if fetched else {}
        rows = read_table(storage.join(folder, CATALOGUE), ["sample_id", "source", "status", "metadata"])
        return {
            format_id(row["sample_id"]): _RawRecord(
                family, row["source"], urls.get(row["source"]), row.get("metadata")
            )
            for row in rows.to_pylist()
            if row["status"] == "kept"
        }

    @cached_property
    def _parent_families(self) -> list[str]:
        """The families of the records that the exported documents can be made from, and are credited to."""
        spec = SPECS[BUILT_FROM.get(self.family, self.family)]
        has_own = spec.pair_stage or self.family in BUILT_FROM
        return [*([BASE_FAMILY] if spec.generated_by else []), *([spec.name] if has_own else [])]

    @cached_property
    def _raw_parents(self) -> dict[str, _RawRecord]:
        """The raw records of those families by sample id: curated images, or else the measured records."""
        found: dict[str, _RawRecord] = {}
        for family in self._parent_families:
            measured = self.folders.get(SOURCE_SPECS[family].measuring_stage, ())
            for folder in self._images if family == BASE_FAMILY else measured:
                found |= self._read_raw_records(family, folder)
        return found

    def _is_removed(self, raw: _RawRecord) -> bool:
        removed = self.removed.get(raw.family, ())
        return raw.source in removed or raw.source.partition("#")[0] in removed

    def _common_format(self) -> str:
        tables = (read_table(storage.join(one, CATALOGUE), ["format", "unit"]) for one in self._images)
        found = {
            one for table in tables for one in table.filter(table["unit"].is_valid())["format"].to_pylist()
        }
        return "png" if found == {"png"} else "jpg"

    def _convert(self, image: ImageSegment, media: Media, wanted: str | None = None) -> tuple[str, bytes]:
        """Return the extension and the bytes of an image's exported file."""
        suffix, data = make_portable(media[image.member], wanted, keep_credits=self.keeps_credits)
        self.converted += not image.member.endswith(suffix)
        return suffix, data

    def _credit(self, raw: Sequence[_RawRecord]) -> Row:
        """Build the credit columns of a document from its raw records, and count its licence."""
        family = raw[-1].family
        metadata = [{"url": one.url} | json.loads(one.metadata or "{}") for one in raw]
        licence = join_licences(
            name
            for one, own in zip(raw, metadata, strict=True)
            for _, name in self._licensors[one.family]([own], [one.source])
        )
        source = getattr(self.recipe.sources, family, None)
        part = raw[-1].source.partition("/")[0] if source and source.kind == "mix" else ""
        self.licences[f"{family}/{part}".rstrip("/"), licence] += 1
        author, origin = (
            ", ".join(dict.fromkeys(filter(None, (_text(one, keys) for one in metadata))))
            for keys in (_AUTHOR, _ORIGIN)
        )
        return self.cleaner.clean_credits(licence, author, origin)

    @cached_property
    def _licensors(self) -> dict[str, Unlicensed]:
        families = (BASE_FAMILY, self.family, *self._parent_families)
        return {family: _build_licensor(self.recipe, family) for family in families}


def _build_licensor(recipe: Recipe, family: str) -> Unlicensed:
    """Build the scorer that names the licences of a family's records, with the recipe's options if any."""
    scores = getattr(getattr(recipe.curation, family, None), "scores", {}).values()
    options = next((one._builtin for one in scores if one._label == COLUMN), None)
    return Unlicensed(**options.model_dump()) if options else Unlicensed(None, UNKNOWN, {}, None)


def _column(folder: str, name: str) -> dict[str, str | None]:
    """Return one column of a folder's catalogue, by source name.

    The values are None if the catalogue lacks the column.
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
    manifest, found = read_manifest(folder), 0
    fix = f"Delete this folder, then run: nextscale run --select {manifest.asset}"
    try:
        for tar in manifest.paths(".tar"):
            for pair in iter_unit(folder, tar):
                found += 1
                yield pair
    except (tarfile.TarError, ValueError) as error:
        raise UserError(f"{tar} is damaged", folder, fix) from error
    if found != manifest.counts.kept:  # A tar that is truncated between two members reads without an error.
        raise UserError(f"its tars have {found:,} of {manifest.counts.kept:,} documents", folder, fix)
