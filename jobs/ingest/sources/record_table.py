"""Store the drafts of a shard as a *record table*, so that its tables and tars are parsed only once.

A row has a record's name, split, texts and metadata, and a reference for each image or video. Loose files and
the members of uncompressed tars and of zip files are referenced in place. Media in compressed tars or in the
cells of a table are copied into the record table.

`cache/records-1/<shard>/` holds the table as Parquet *parts* of bounded size. Their index is written last,
so a kill, or a source that changes meanwhile, leaves the previous table in force. The folder's name depends
neither on the shard's number nor on the times of its files, because later stages know neither.

A folder of images, pairs or pages needs no such table, because its listing has a row for each file already.
"""

from __future__ import annotations

import io
import json
import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import replace
from itertools import groupby
from typing import IO, Any, cast

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import BaseModel

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import digest, read_table
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.ingest.sources import (
    ChatRecord,
    DialogueRecord,
    EditRecord,
    Record,
    TextRecord,
    Turn,
    VideoRecord,
    describe_text,
)
from nextscale.jobs.ingest.sources.drafts import Draft, Medium, TarMember, Unusable
from nextscale.jobs.ingest.sources.layouts.tars import is_tar
from nextscale.jobs.ingest.sources.listings.entries import FileWithFacts, facts_of
from nextscale.jobs.ingest.sources.places import Root, root_of_part
from nextscale.jobs.ingest.sources.settings import Listed, LooseSource, OneSource, Source, fetch_of, part_of
from nextscale.jobs.ingest.sources.shards import Shard, get_listed_name, is_piece
from nextscale.jobs.ingest.sources.table_reader import is_any_table

RECORD_TABLES = "cache/records-1"

PIECE_BYTES = 8 << 20
"""The size of the texts from which a part ends. It is a few seconds of work, and decides where tars begin."""

PIECE_IMAGES = 500
"""The number of records with media from which a part ends."""

_MAX_COPIED_BYTES = 128 << 20
"""The size of the copied media from which a part ends, because a worker holds a part in memory."""

_GROUP_IMAGES = 16
"""The rows of a row group with copied media. A record is read together with the others of its group."""

_MEDIUM = pa.struct([("data", pa.large_binary()), ("reference", pa.string())])
_TURN = pa.struct([("role", pa.string()), ("text", pa.string()), ("is_masked", pa.bool_())])
_TYPES = {
    **dict.fromkeys(("start", "end"), pa.float64()),
    "text": pa.large_string(),
    "turns": pa.list_(_TURN),
    "media": pa.list_(_MEDIUM),
    "view": pa.list_(pa.int32()),
}
"""The Arrow type of each column that is not a string."""

_NOT_STORED = frozenset({"cells", "image", "inputs", "output", "images", "video"})
_KINDS = {
    one.__name__: one for one in (Record, EditRecord, DialogueRecord, VideoRecord, TextRecord, ChatRecord)
}
_REFERENCES = {one.__name__: one for one in (FileInfo, FileWithFacts, TarMember, Unusable)}


class Part(BaseModel, frozen=True, defer_build=True):
    """A file of a record table."""

    name: str
    rows: int
    start: int | None
    """The position of the first row in the source's file, or None if reading cannot begin at that row."""


class Index(BaseModel, frozen=True, defer_build=True):
    """The parts of a record table, and what they were made from."""

    key: int | None
    """The caller's hash of the listed files and of the code that has read them, if there is one."""
    versions: list[str]
    """The size and version that each table or tar of the shard had."""
    max_bytes: int | None
    """The limit for which records were rejected, or None if all records were within the limit."""
    parts: list[Part]


class RecordTable:
    """The record table of a listed shard, or of the file that a piece belongs to. It may not exist."""

    def __init__(self, source: OneSource, shard: Shard, root: Root, home: str) -> None:
        self._shard, self._root = shard, root
        files = [(one.uri, one.bytes, facts_of(one)) for one in shard.files]
        name = digest(
            [
                type(source).__name__,
                as_compared(source),
                shard.part,
                0 if is_piece(shard) else shard.start,
                files,
            ]
        )
        self.folder = storage.join(home, RECORD_TABLES, name[:32])
        self._index_uri = storage.join(self.folder, "index.json")

    @classmethod
    def find(cls, source: Source, shard: Shard) -> RecordTable | None:
        """Return a shard's table, or None if the shard is not from a home, or its records need no table."""
        one, root = part_of(source, shard.part), root_of_part(source, shard.part)
        return cls(one, shard, root, shard.home) if root and shard.home and has_table(one) else None

    def read_index(self, max_bytes: int) -> Index | None:
        """Return the index if the files are unchanged, and no record of at most `max_bytes` was too large."""
        index = Index.model_validate_json(data) if (data := read_entry(self._index_uri)) else None
        is_whole = index and (index.max_bytes is None or max_bytes <= index.max_bytes)
        return index if index and is_whole and index.versions == self._read_versions() else None

    def read(self, index: Index, wanted: frozenset[str] | None) -> Iterator[Draft]:
        """Yield the shard's stored drafts in order, or only those whose names are `wanted`.

        Raises:
            LookupError: the table lacks some rows of the shard, or is damaged.
        """
        parts, shard = index.parts, self._shard
        if is_piece(shard):
            parts = next((own for one, own in _cut_pieces(shard, index) if one == shard), [])
        try:
            if is_piece(shard) and not parts:
                raise ValueError("the file was cut into other pieces")
            for part in parts:
                with storage.open_input(storage.join(self.folder, part.name)) as stream:
                    yield from (self._parse_row(row) for row in _read_rows(stream, wanted))
        except (UserError, OSError, ValueError, pa.ArrowException) as error:
            raise LookupError(self.folder) from error

    def write(self, drafts: Iterable[Draft], key: int | None, max_bytes: int) -> Iterator[Draft]:
        """Yield all finished drafts of a listed shard, and store them as its table on the way."""
        versions, parts, reasons = self._read_versions(), list[Part](), set[str | None]()
        prefix = digest([key, versions, max_bytes])[:16]
        for some in _cut_parts(drafts):
            rows, start = list[dict[str, Any]](), None
            for draft in some:
                start = start if rows else _find_position(draft)
                rows.append(self._format_row(draft))
                reasons.update([draft.record.reason, *(getattr(one, "reason", None) for one in draft.media)])
                yield draft
            parts.append(Part(name=f"{prefix}-{len(parts):06d}.records.parquet", rows=len(rows), start=start))
            # Parquet cannot hold a video of several GB. The rows of such a part are read from the source.
            with suppress(pa.ArrowException, UnicodeEncodeError):
                storage.publish_bytes(storage.join(self.folder, parts[-1].name), _serialise(rows))
        if SOURCE_CHANGED in reasons or versions != self._read_versions():
            return
        limit = max_bytes if "too_many_bytes" in reasons else None
        index = Index(key=key, versions=versions, max_bytes=limit, parts=parts)
        write_entry(self._index_uri, index.model_dump_json().encode())
        for file in storage.list_files(self.folder):
            if file.uri.endswith(".parquet") and not file.uri.rpartition("/")[2].startswith(prefix):
                storage.remove(file.uri)

    def erase(self, names: frozenset[str]) -> None:
        """Delete the parts that hold any of the named records. Their other rows are read from the source."""
        for file in (one for one in storage.list_files(self.folder) if one.uri.endswith(".parquet")):
            with suppress(UserError, pa.ArrowException):  # A part that cannot be searched goes too.
                if names.isdisjoint(read_table(file.uri, ["source"])["source"].to_pylist()):
                    continue
            storage.remove(file.uri)

    def _read_versions(self) -> list[str]:
        """Return the current size and version of each table and tar of the shard, or "" if it has gone."""

        def read_version(file: FileInfo) -> str:
            try:
                now = storage.file_info(self._root.place(file.uri))
            except UserError:
                return ""  # Reading the file reports the cause.
            return f"{now.bytes} {now.version}"

        first, *others = self._shard.files
        packed = (one for one in others if "#" not in one.uri and (is_any_table(one) or is_tar(one.uri)))
        return [read_version(one) for one in (first, *packed)]

    def _format_row(self, draft: Draft) -> dict[str, Any]:
        row = {name: value for name, value in vars(draft.record).items() if name not in _NOT_STORED}
        if "turns" in row:
            row["turns"] = [vars(turn) for turn in row["turns"]]
        media = [self._format_medium(one) for one in draft.media]
        return row | {"kind": type(draft.record).__name__, "media": media, "view": draft.view}

    def _format_medium(self, medium: Medium) -> dict[str, Any]:
        if isinstance(medium, bytes):
            return {"data": medium}
        if isinstance(medium, str):
            return {"reference": json.dumps(medium)}
        fields = {name: value for name, value in vars(medium).items() if name != "data"}
        fields |= {"uri": self._root.name(medium.uri)} if isinstance(medium, FileInfo) else {}
        return {"reference": json.dumps([type(medium).__name__, fields])}

    def _parse_row(self, row: dict[str, Any]) -> Draft:
        kind, media, view = _KINDS[row.pop("kind")], row.pop("media"), row.pop("view")
        if (turns := row.pop("turns", None)) is not None:
            row["turns"] = tuple(Turn(**turn) for turn in turns)
        return Draft(kind(**row), tuple(map(self._parse_medium, media)), view and tuple(view))

    def _parse_medium(self, stored: dict[str, Any]) -> Medium:
        if stored["data"] is not None:
            return cast(bytes, stored["data"])
        if isinstance(reference := json.loads(stored["reference"]), str):
            return reference
        kind, fields = reference
        fields |= {"uri": self._root.place(fields["uri"])} if "uri" in fields else {}
        return cast(Medium, _REFERENCES[kind](**fields))


def has_table(source: OneSource) -> bool:
    """Return whether a source's records get a table. The home has downloads already, in tars of their own."""
    return isinstance(source, Listed) and not (isinstance(source, LooseSource) or fetch_of(source))


def list_pieces(shard: Shard, index: Index) -> list[Shard]:
    """Return the pieces of an imported file. They depend only on the file, and not on the machine."""
    return [piece for piece, _ in _cut_pieces(shard, index)]


def _cut_pieces(shard: Shard, index: Index) -> Iterator[tuple[Shard, list[Part]]]:
    """Yield a piece for each part at which the source's file can be entered, together with its parts."""
    groups: list[list[Part]] = []
    for part in index.parts:
        if part.start is None and groups:
            groups[-1].append(part)
        else:
            groups.append([part])
    for number, parts in enumerate(groups):
        name, rows = f"{get_listed_name(shard.name)}-r{number:06d}", sum(part.rows for part in parts)
        yield replace(shard, name=name, records=rows, start=(parts[0].start or 0) if number else 0), parts


def _cut_parts(drafts: Iterable[Draft]) -> Iterator[Iterator[Draft]]:
    """Group consecutive drafts into the parts of a table."""
    number = images = texts = copied = 0

    def find_part(draft: Draft) -> int:
        nonlocal number, images, texts, copied
        if images >= PIECE_IMAGES or texts >= PIECE_BYTES or copied >= _MAX_COPIED_BYTES:
            number, images, texts, copied = number + 1, 0, 0, 0
        record = draft.record
        images += not isinstance(record, TextRecord)
        texts += len(describe_text(record) or record.detail or "") + len(record.source)
        copied += sum(len(one) for one in draft.media if isinstance(one, bytes))
        return number

    return (some for _, some in groupby(drafts, find_part))


def _find_position(draft: Draft) -> int | None:
    """Return the position in the name of a table's row, or None if a reader cannot begin there."""
    position = draft.record.source.rpartition("#")[2]
    is_lost = draft.record.reason in ("damaged", "not_parquet")
    return int(position) if re.fullmatch("[0-9]{1,18}", position) and not is_lost else None


def _serialise(rows: list[dict[str, Any]]) -> bytes:
    names = dict.fromkeys(name for row in rows for name in row)
    table = pa.Table.from_pylist(rows, pa.schema([(name, _TYPES.get(name, pa.string())) for name in names]))
    has_copies = any("data" in one for row in rows for one in row["media"])
    options = {"use_dictionary": False, "write_statistics": False, "write_page_checksum": True}
    group_rows = _GROUP_IMAGES if has_copies else 1024
    pq.write_table(table, buffer := io.BytesIO(), group_rows, compression="zstd", **options)
    return buffer.getvalue()


def _read_rows(stream: IO[bytes], wanted: frozenset[str] | None) -> Iterator[dict[str, Any]]:
    """Yield the wanted rows of a part, without reading the row groups that have none."""
    file = pq.ParquetFile(stream, page_checksum_verification=True)
    names, end = file.read(["source"], use_threads=False)["source"].to_pylist(), 0
    for group in range(file.num_row_groups):
        start, end = end, end + file.metadata.row_group(group).num_rows
        if any(chosen := [wanted is None or name in wanted for name in names[start:end]]):
            yield from file.read_row_group(group, use_threads=False).filter(chosen).to_pylist()
