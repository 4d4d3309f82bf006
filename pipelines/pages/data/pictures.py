"""Serve the images of records: stored thumbnails, images in curated documents, and originals.

A URL can name a file only by its path in a manifest, so no request can reach any other file.
"""

from __future__ import annotations

import io
import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import PurePosixPath
from typing import Any, Literal

from fastapi import APIRouter, HTTPException, Response

from nextscale.assets.home.forgotten_images import SCORED
from nextscale.assets.lineage.purge import find_stored_tar
from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS, SPECS, TEXT_ONLY, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document, TextSegment, format_id
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.formats.tar_index import INDEX, with_suffix
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.media.images import DecodeError, decode_reduced
from nextscale.jobs.curate.t2i.main_subject.columns import find_crop
from nextscale.jobs.ingest.sources.shards import Shard, read_shards
from nextscale.pipelines.pages.common.model_snapshot import view_as_model
from nextscale.pipelines.pages.common.snapshot import Made, Snapshot, Stage
from nextscale.pipelines.pages.data.catalogues import TEXTS, Catalogues, Record, Search
from nextscale.pipelines.pages.site import Here, link

FRAMES = 4
"""The number of frames shown for a video clip."""

SMALL, LARGE = 320, 1536
"""The longer side of an image in pixels: in a gallery, and in the viewer."""

routes = APIRouter()

_LOCATING_COLUMNS = ["sample_id", "source", "status", "shard", "unit", "bytes", "sha256", "format"]
_LOCATING_COLUMNS += ["unpadded_box", "picture_bytes", "compared"]


_MAX_COPIES = 10_000
_CACHED = {"Cache-Control": "private, max-age=3600"}
_reading, _listing = threading.Lock(), threading.Lock()
"""The locks that serialise reading images and listing tars.

A gallery requests many images from one file at once, and decoding a large image takes much memory.
"""


@dataclass(frozen=True)
class Card:
    """A record's tile in a gallery, with the URLs of its images and its texts."""

    record: Record
    pictures: list[str]
    """The URLs of the record's images."""
    texts: list[str]
    forgotten: bool = False
    original: Card | None = None
    """The card of the record that was kept in place of this duplicate."""
    reads: int | None = None
    """The number of times that a model has read the record, in the gallery of that model's data."""

    @property
    def is_cropped(self) -> bool:
        """Whether the record's document shows only a part of its original image."""
        return bool(find_crop(self.record.row) or self.record.row.get("unpadded_box"))

    @property
    def aspect(self) -> float:
        """The likely width over height of each image, by which the gallery is laid out until they load."""
        row = self.record.row
        is_square = find_crop(row) and self.record.made.asset.tokens and row["status"] == "kept"
        return (
            1 if is_square or not isinstance(row.get("height"), int) else row["width"] / max(1, row["height"])
        )


def cards(home: Snapshot, catalogues: Catalogues, records: Sequence[Record], side: int = SMALL) -> list[Card]:
    """Build the gallery tiles for records of one stage. A forgotten record's tile has no image or text."""
    if not records:
        return []
    content, asset = {record.row["source"]: record for record in records}, records[0].made.asset
    spec, uncorrected = SPECS[asset.family], asset.corrects or asset.key
    if uncorrected == spec.names_only_stage:
        for key in home.stages[uncorrected].asset.inputs:
            content |= catalogues.named(list(home.stages[key].outputs.values()), list(content))
    found = []
    for record in records:
        shown = content[record.row["source"]]
        texts = list(dict.fromkeys(shown.row[name].strip() for name in TEXTS if shown.row.get(name)))
        gone = record.sample_id in home.forgotten
        # An excerpt, such as a dialogue's first question, is often the same for all records.
        if not gone and spec.texts.in_catalogue == "excerpt" and spec.name not in TEXT_ONLY:
            texts = [text for kind, text in segments(home, record) if kind == "text"] or texts
        found.append(
            Card(record, [], [], True) if gone else Card(record, _pictures(home, shown, side), texts)
        )
    return found


def add_originals(home: Snapshot, catalogues: Catalogues, stage: Stage, shown: list[Card]) -> list[Card]:
    """Give the card of each rejected duplicate the card of the record that was kept in its place."""
    wanted = {card.record.row["source"]: card.record.row.get("duplicate_of") for card in shown}
    if not (ids := tuple({id_ for id_ in wanted.values() if id_ is not None})):
        return shown
    found = catalogues.search(stage.chosen(""), Search(ids=ids), {}, 0, _MAX_COPIES).records
    kept = [one for one in found if one.row.get("duplicate_of") is None]
    originals = {card.record.row["sample_id"]: card for card in cards(home, catalogues, kept)}
    return [replace(card, original=originals.get(wanted[card.record.row["source"]])) for card in shown]


def segments(home: Snapshot, record: Record, side: int = LARGE) -> list[tuple[str, str]]:
    """Return a kept record's curated document as `("text", text)` and `("picture", URL)` pairs.

    The list is empty if the record was not kept, or if its stage writes no documents.
    """
    made, row = record.made, record.row
    tars = made.manifest.paths(".tar") if row["status"] == "kept" else []
    # A tar is named after the shard of its records, or of the images that they were made from.
    shard = row.get("unit") or row.get("shard")
    if tars and not shard and (scored := home.find("t2i/scored", made.partition)):
        shard, _ = _index(scored).get(row["source"].rpartition("#")[0], ("", 0))
    for path in (path for path in tars if shard and shard in PurePosixPath(path).stem):
        if data := _member(made, path, f"{record.sample_id}.json"):
            return [
                ("text", one.text)
                if isinstance(one, TextSegment)
                else ("picture", address("member", made, path=path, name=one.member, side=side))
                for one in Document.model_validate_json(data).segments
            ]
    return []


def address(route: str, made: Made, **query: Any) -> str:
    """Build the URL of an item in an output. It includes the output's hash, so browsers may cache it."""
    return link(
        f"/{route}/{made.asset.key}", drop=made.partition, v=made.content[:8], model=made.model, **query
    )


def find_candidate_frames(home: Snapshot, record: Record) -> dict[float, str]:
    """Return the URL of the thumbnail of each frame that a clip's document could show, by its time."""
    row, tracked = record.row, home.find("video/tracked", record.made.partition)
    if not (intervals := row.get("intervals")) or tracked is None:
        return {}
    times = row.get("candidate_times") or [intervals[0]["start"], *(one["end"] for one in intervals)]
    return {
        time: address("thumbnail", tracked, name=row["source"], column="thumbnails", frame=number)
        for number, time in enumerate(times)
    }


def _pictures(home: Snapshot, record: Record, side: int) -> list[str]:
    made, row = record.made, record.row
    family, source = made.asset.family, row["source"]
    if family in TEXT_ONLY:
        return []
    if "parents" in row or family not in SOURCE_SPECS or not SOURCE_SPECS[family].has_thumbnails:
        return _document_images(home, record, side)
    # The stored thumbnails are smaller than a gallery's tiles, so a document's own images are preferred.
    if made.asset.tokens and (images := _document_images(home, record, side)):
        return images
    if frames := list(find_candidate_frames(home, record).values()):
        return list(dict.fromkeys(frames[(len(frames) - 1) * n // (FRAMES - 1)] for n in range(FRAMES)))
    scored = home.find(SOURCE_SPECS[family].measuring_stage, made.partition)
    undecoded = row.get("width", 0) is None or (made.asset.key.endswith("/fetched") and row["reason"])
    if scored is None or undecoded:
        return []
    names = [row["reference"], row["target"]] if "reference" in row else [source]
    columns = ["before", "after"] if family in families_with_records("edit") else [None]
    return [
        address("thumbnail", scored, name=name, column=column, sharp=1, side=side)
        for name in names
        for column in columns
    ]


def _document_images(home: Snapshot, record: Record, side: int) -> list[str]:
    made, path = record.made, f"data/{record.row.get('unit')}.tar"
    # If the number of images is fixed, the page need not wait for the tar to be opened.
    family = made.asset.key.partition("/")[0]
    if (
        family == made.asset.family
        and family in families_with_records("image")
        and (count := SPECS[family].images)
        and path in made.rows
        and record.row["status"] == "kept"
    ):
        return [
            address("member", made, path=path, name=f"{record.sample_id}.{n}", side=side)
            for n in range(count)
        ]
    images = [content for kind, content in segments(home, record, side) if kind == "picture"]
    if not images and record.made.asset.corrects and record.row.get("correction") == "rejected":
        # A document that a correction rejected is still in the tars of the stage before.
        before = home.find(record.made.asset.corrects, record.made.partition)
        if before and (row := _rows_by_name(before).get(record.row["source"])):
            return _document_images(home, Record(before, row), side)
    return images


@routes.get("/thumbnail/{key:path}")
def thumbnail(
    site: Here,
    key: str,
    name: str,
    drop: str = "",
    column: Literal["thumbnail", "thumbnails", "before", "after"] = "thumbnail",
    frame: int = 0,
    sharp: bool = False,
    model: str = "",
    side: int = SMALL,
) -> Response:
    """Return the JPEG thumbnail that a stage stored when it measured a record.

    With `sharp`, a larger one is made from the source if the record is unchanged. A record inside an archive
    or a table is slow to read, so it is read only for the `side` of the viewer.
    """
    home = view_as_model(site.home.last_look(), model)
    made = home.stage(key).output(drop)
    with suppress(UserError, HTTPException):
        is_worthwhile = sharp and (side == LARGE or "#" not in name)
        if is_worthwhile and (data := _read_source_image(home, made, name, column)):
            return _respond_with_jpeg(data, LARGE if side == LARGE else SMALL)
    with _reading, suppress(LookupError):
        shard, sample = _index(made)[name]
        path = f"data/{shard}.{'motion' if column == 'thumbnails' else 'scores'}.parquet"
        known = path in made.rows and format_id(sample) not in home.forgotten
        if known and (data := _thumbnails(made, path, column)[name]):
            return Response(data[frame] if isinstance(data, list) else data, 200, _CACHED, "image/jpeg")
    raise HTTPException(404, "This record has no thumbnail.")


@routes.get("/member/{key:path}")
def member(
    site: Here, key: str, path: str, name: str, drop: str = "", side: int = LARGE, model: str = ""
) -> Response:
    """Return an image from a tar of curated documents, scaled down and re-encoded as JPEG."""
    home = view_as_model(site.home.last_look(), model)
    made = home.stage(key).output(drop)
    known = path in made.manifest.paths(".tar") and name.partition(".")[0] not in home.forgotten
    data = _member(made, path, name) if known else b""
    return _respond_with_jpeg(data, SMALL if side == SMALL else LARGE)


@routes.get("/file/{key:path}")
def file(site: Here, key: str, path: str, drop: str = "") -> Response:
    """Return a PNG file from an output, such as an image that a model generated for an evaluation."""
    home = site.home.last_look()
    made = home.stage(key).output(drop)
    # An evaluation stores its copies of a held-out example in a folder that is named by the sample id.
    if path not in made.rows or not path.endswith(".png") or home.forgotten.intersection(path.split("/")):
        raise HTTPException(404, "There is no such image.")
    return Response(storage.read_bytes(storage.join(made.folder, path)), 200, _CACHED, "image/png")


@routes.get("/original/{key:path}")
def original(site: Here, key: str, name: str, drop: str = "", model: str = "") -> Response:
    """Return a record's image from its source, or its thumbnail if the source no longer has the file."""
    home = view_as_model(site.home.last_look(), model)
    made = home.stage(key).output(drop)
    try:
        data = _read_source_image(home, made, name) if key in SCORED else None
    except UserError:
        return thumbnail(site, key, name, drop, model=model)
    if data is None:
        raise HTTPException(404, "There is no such image.")
    return _respond_with_jpeg(data, LARGE)


def _read_source_image(home: Snapshot, made: Made, name: str, column: str = "") -> bytes | None:
    """Read a measured image from its source, or return None if there is no such record, or it is forgotten.

    `column` is `before` or `after` for an edit.

    Raises:
        UserError: the file has changed or vanished.
    """
    # These imports load Ray.
    from nextscale.jobs.curate.edit.documents import read_again
    from nextscale.jobs.curate.originals import ShardRows, read_originals

    with _listing:
        row = _rows_by_name(made).get(name) if made.asset.key in (*SCORED, "edit/scored") else None
    if row is None or row["status"] != "kept" or format_id(row["sample_id"]) in home.forgotten:
        return None
    settings: Any = made.asset.settings(home.project.recipe, made.partition)
    part = ShardRows(_shards(made)[row["shard"]], (row,))
    if made.asset.key in SCORED:
        return next(read_originals(part, settings.source))[1]
    _, edit = next(read_again(part, settings.source))
    return edit.output if column == "after" else edit.inputs[row["compared"]]


@lru_cache(2)
def _rows_by_name(made: Made) -> dict[str, dict[str, Any]]:
    """Return the columns of each record of an output that are needed to read its images, by its name."""
    rows = read_table(storage.join(made.folder, CATALOGUE), _LOCATING_COLUMNS).to_pylist()
    return {row["source"]: row for row in rows}


@lru_cache(2)
def _shards(made: Made) -> dict[str, Shard]:
    return {shard.name: shard for shard in read_shards(made.folder)}


def _respond_with_jpeg(data: bytes, side: int) -> Response:
    """Decode an image as training does, shrink it to at most `side` pixels, and return it as a JPEG.

    Re-encoding ensures that the untrusted original bytes never reach a browser.
    """
    buffer = io.BytesIO()
    try:
        with _reading:
            picture = decode_reduced(data, side)[0]
            picture.thumbnail((side, side))
    except DecodeError as error:
        raise HTTPException(404, f"This image cannot be decoded: {error.detail}.") from error
    picture.save(buffer, "JPEG", quality=92, subsampling=0)
    return Response(buffer.getvalue(), 200, _CACHED, "image/jpeg")


@lru_cache(2)
def _index(made: Made) -> dict[str, tuple[str, int]]:
    """Map each record's source name in an output to its shard and its sample id."""
    rows = read_table(storage.join(made.folder, CATALOGUE), ["source", "shard", "sample_id"]).to_pydict()
    return dict(zip(rows["source"], zip(rows["shard"], rows["sample_id"], strict=True), strict=True))


@lru_cache(4)
def _thumbnails(made: Made, path: str, column: str) -> dict[str, Any]:
    rows = read_table(storage.join(made.folder, path), ["source", column]).to_pydict()
    return dict(zip(rows["source"], rows[column], strict=True))


def _member(made: Made, path: str, name: str) -> bytes:
    """Read one member of an output's tar file. Return empty bytes if there is no such member."""
    # Only the outputs of earlier models can have been purged. Their tars are then rewritten.
    if (stored := find_stored_tar(made.folder, path) if made.model else path) is None:
        return b""
    uri = storage.join(made.folder, stored)
    # `clean` and a purge rewrite the index, or the tar if it has none.
    file = index if storage.exists(index := with_suffix(uri, INDEX)) else uri
    with _listing:
        member = (tar := _open_tar(made.folder, stored, storage.file_info(file))).find(name)
    return tar.read(member) if member and not member.is_pruned else b""


@lru_cache(16)
def _open_tar(folder: str, path: str, _version: storage.FileInfo) -> CuratedTar:
    return CuratedTar(folder, path)
