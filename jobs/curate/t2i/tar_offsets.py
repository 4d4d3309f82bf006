"""Locate each image of `t2i/captioned` in its tar, so that readers need not scan the tars.

If the tars are whole, the catalogue has everything that a document contains, and the `offset` of its image.
If it lacks only that column, the offsets are computed from the sizes of the tar members. In all other
cases, `CuratedTar` gives the locations.
"""

from __future__ import annotations

import builtins
import json
import tarfile
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment, format_id
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.outputs.splits import SPLIT, split_metadata
from nextscale.jobs.common.formats.tar_index import DAMAGED, INDEX, Member, measure_member, with_suffix
from nextscale.jobs.common.formats.tar_reader import CuratedTar, read_stored
from nextscale.jobs.common.formats.token_readers import damage_named
from nextscale.jobs.curate.documents import picture_segment
from nextscale.jobs.curate.faces.blur import FACES
from nextscale.jobs.curate.originals import UNPADDED_BOX
from nextscale.jobs.curate.t2i.main_subject.columns import CROP

Row = Mapping[str, Any]

_IMAGE = ("sample_id", "format", "unit", "offset", "bytes", "width", "height", "sha256")
_DOCUMENT = ("text", "source", "topic", "truth")

_CHECKSUM_BYTES = 8
"""The bytes of an image's SHA-256 that a reference keeps. They reveal damage, and take little memory."""


@dataclass(frozen=True, slots=True)
class PictureRef:
    """A reference to an image in a tar: the byte range that holds it, and its size in pixels."""

    sample_id: int
    member: str
    tar: str
    offset: int
    bytes: int
    width: int
    height: int
    """The image's height. Curation accepted this size, so it replaces the default pixel limit in decoding."""
    split: str | None = None
    """The `split` of the image's document; see `infra.outputs.splits`."""
    checksum: int = 0
    """The first bytes of the image's SHA-256, as a big-endian number. With 0, the image is not verified."""

    def read(self) -> builtins.bytes:
        """Read the image's bytes, or raise `DamagedTarError` if its tar is missing or has changed."""
        sha256 = self.checksum.to_bytes(_CHECKSUM_BYTES) if self.checksum else b""
        return read_stored(Member(self.member, self.bytes, sha256, self.tar, 0, self.offset))


def document_of(row: Row) -> Document:
    """Build the text-to-image document (caption, then image) for a kept catalogue row."""
    return Document(
        sample_id=row["sample_id"],
        family="t2i",
        segments=(TextSegment(text=row["text"]), picture_segment(row["sample_id"], 0, row, loss=True)),
        metadata={
            "source": row["source"],
            "topic": row["topic"],
            "aesthetic": row.get("aesthetic"),
            "truth": json.loads(row["truth"]) if row["truth"] else None,
            **split_metadata(row.get(SPLIT)),
        },
    )


def with_offsets(catalogue: pa.Table) -> pa.Table:
    """Add the column `offset`: the position of each kept image's first byte in the tar of its `unit`.

    The column is not added if faces were blurred or images were cropped, because the rows have the sizes of
    the originals.
    """
    if _has_edited_images(catalogue.column_names):
        return catalogue
    rows = catalogue.select(_document_columns(catalogue.column_names)).to_pylist()
    ends: defaultdict[str, int] = defaultdict(int)
    offsets: dict[int, int] = {}
    # This mirrors the layout of `tar_bytes`: sorted by sample id, each image before its document.
    for row in sorted((row for row in rows if row["unit"]), key=lambda row: row["sample_id"]):
        offsets[row["sample_id"]] = ends[row["unit"]] + tarfile.BLOCKSIZE
        ends[row["unit"]] += measure_member(row["bytes"]) + measure_member(len(_json(row)))
    column = [offsets[row["sample_id"]] if row["unit"] else None for row in rows]
    return catalogue.append_column("offset", pa.array(column, pa.int64()))


class ImageGroup(NamedTuple):
    """The strings that many images' references share. `member` is the name in the tar, split at the id."""

    member: tuple[str, ...]
    tar: str
    split: str | None


IMAGE_NUMBERS = np.dtype(
    [
        ("sample_id", "u8"),
        ("offset", "i8"),
        ("bytes", "i8"),
        ("width", "i4"),
        ("height", "i4"),
        ("checksum", "u8"),
    ]
)
"""The numeric fields of a `PictureRef`."""


def group_images(folder: str) -> Iterator[tuple[ImageGroup, npt.NDArray[np.void]]]:
    """Yield every image in the tars of a finished output folder, as groups with arrays of `IMAGE_NUMBERS`.

    Raises:
        UserError: the catalogue, or a tar that had to be scanned, is damaged.
    """
    names, rows = IMAGE_NUMBERS.names or (), _read_kept_rows(folder, documents=False)
    if rows is None:
        paths = read_manifest(folder).paths(".tar")
        for groups in storage._concurrently(partial(_group_tar, folder), paths, folder):
            yield from groups.items()
        return
    rows = _with_checksums(rows)
    keys = [name for name in ("unit", "format", SPLIT) if name in rows.column_names]
    grouped = rows.group_by(keys, use_threads=False).aggregate([(name, "list") for name in names])
    for at, key in enumerate(grouped.select(keys).to_pylist()):
        columns = [grouped[f"{name}_list"][at].values.to_numpy() for name in names]
        group = ImageGroup(("", f".0.{key['format']}"), _tar(folder, key["unit"]), key.get(SPLIT))
        yield group, np.asarray(np.rec.fromarrays(columns, IMAGE_NUMBERS))


def _group_tar(folder: str, path: str) -> dict[ImageGroup, npt.NDArray[np.void]]:
    found = defaultdict(list)
    for ref, _ in _walk(folder, None, path):
        group = ImageGroup(tuple(ref.member.split(format_id(ref.sample_id))), ref.tar, ref.split)
        found[group].append((ref.sample_id, ref.offset, ref.bytes, ref.width, ref.height, ref.checksum))
    return {group: np.array(rows, IMAGE_NUMBERS) for group, rows in found.items()}


def documents_in(
    folder: str, ids: Collection[int] | None = None, tars: Sequence[str] | None = None
) -> Iterator[tuple[PictureRef, Document]]:
    """Yield a reference to each image in a finished output folder, together with the image's document.

    If `ids` is given, only those samples are yielded. `tars` may list the tars that contain them, to limit a
    scan.
    """
    rows = _read_kept_rows(folder, documents=True)
    if rows is None:
        yield from _walk_tars(folder, tars, ids)
        return
    if ids is not None:
        rows = rows.filter(pc.is_in(rows["sample_id"], pa.array(ids, pa.uint64())))
    yield from zip(_refs(folder, rows), map(document_of, rows.to_pylist()), strict=True)


def _has_edited_images(columns: Collection[str]) -> bool:
    return FACES in columns or CROP[-1] in columns or UNPADDED_BOX.name in columns


def _read_kept_rows(folder: str, documents: bool) -> pa.Table | None:
    """Read the catalogue's kept rows with their tar offsets, or return None if it cannot give the offsets."""
    if CATALOGUE not in read_manifest(folder).paths(".parquet"):
        return None
    stored = {file.uri for file in storage.list_files(storage.join(folder, "data"))}
    is_shared = any(uri.endswith(INDEX) and with_suffix(uri, ".tar") not in stored for uri in stored)
    if is_shared or any(uri.endswith(DAMAGED) for uri in stored):
        return None
    uri = storage.join(folder, CATALOGUE)
    with storage.open_input(uri) as stream, damage_named("the catalogue", uri):
        file = pq.ParquetFile(stream)
        names = file.schema_arrow.names
        if _has_edited_images(names) or not {*_IMAGE, *_DOCUMENT} <= {*names, "offset"}:
            return None
        is_stored = "offset" in names
        few = [name for name in (*_IMAGE, SPLIT) if name in names]
        rows = file.read(few if is_stored and not documents else _document_columns(names), use_threads=False)
    rows = rows.filter(rows["unit"].is_valid())
    if is_stored:
        return rows
    rows = with_offsets(rows)
    return rows if _match_tars(folder, rows) else None


def _match_tars(folder: str, rows: pa.Table) -> bool:
    """Return whether the last document of each tar is at the position that the computed offsets predict.

    Any wrong size earlier in the tar would have moved that document.
    """
    last = {row["unit"]: row for row in rows.sort_by("offset").to_pylist()}

    def matches(row: Row) -> bool:
        start, expected = row["offset"] + measure_member(row["bytes"]), _json(row)
        return storage.read_range(_tar(folder, row["unit"]), start, len(expected)) == expected

    return all(storage._concurrently(matches, last.values(), folder))


def _refs(folder: str, rows: pa.Table) -> list[PictureRef]:
    tars = {unit: _tar(folder, unit) for unit in rows["unit"].unique().to_pylist()}
    rows = _with_checksums(
        rows if SPLIT in rows.column_names else rows.append_column(SPLIT, pa.nulls(len(rows)))
    )
    names = ("sample_id", "format", "unit", "offset", "bytes", "width", "height", SPLIT, "checksum")
    columns = zip(*(rows[name].to_pylist() for name in names), strict=True)
    return [
        PictureRef(id_, f"{format_id(id_)}.0.{kind}", tars[unit], *rest) for id_, kind, unit, *rest in columns
    ]


def _with_checksums(rows: pa.Table) -> pa.Table:
    """Add the column `checksum` to catalogue rows; see `PictureRef.checksum`."""
    digits = pc.utf8_slice_codeunits(rows["sha256"], 0, 2 * _CHECKSUM_BYTES)
    return rows.append_column("checksum", pc.binary_join_element_wise("0x", digits, "").cast(pa.uint64()))


def _walk_tars(
    folder: str, tars: Sequence[str] | None = None, ids: Collection[int] | None = None
) -> Iterator[tuple[PictureRef, Document]]:
    for found in storage._concurrently(
        partial(_walk, folder, ids), tars or read_manifest(folder).paths(".tar"), folder
    ):
        yield from found


def _walk(folder: str, ids: Collection[int] | None, path: str) -> list[tuple[PictureRef, Document]]:
    """Return a reference and the document for each image of one tar, without reading image bytes."""
    found, tar = [], CuratedTar(folder, path)
    with damage_named("the tar", tar.uri):
        try:
            members = {one.name: one for one in tar.members}
        except tarfile.TarError as error:
            raise ValueError(error) from error
        documents = (Document.model_validate_json(tar.read(one)) for one in tar.members if one.is_document)
        for document in (one for one in documents if ids is None or one.sample_id in ids):
            for image in (one for one in document.segments if isinstance(one, ImageSegment)):
                member, split = members[image.member], document.metadata.get(SPLIT)
                span = tar.require_stored(member), member.offset, member.size
                checksum = int.from_bytes(member.sha256[:_CHECKSUM_BYTES])
                ref = PictureRef(
                    document.sample_id, image.member, *span, image.width, image.height, split, checksum
                )
                found.append((ref, document))
    return found


def _document_columns(names: Collection[str]) -> list[str]:
    return [name for name in (*_IMAGE, *_DOCUMENT, "aesthetic", SPLIT) if name in names]


def _tar(folder: str, unit: str) -> str:
    return storage.join(folder, f"data/{unit}.tar")


def _json(row: Row) -> bytes:
    return document_of(row).model_dump_json().encode()
