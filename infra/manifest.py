"""What a stage publishes: files with checksums, a receipt per unit of work, and a manifest at the end.

A stage's output folder is named by its *fingerprint*: a hash of the settings, the code version and
the hashes of the input manifests. So a folder with a manifest is finished and correct, a folder
without one is resumed unit by unit, and a changed recipe writes elsewhere. Nothing is overwritten.

    <home>/<area>/<name>/<partition>/<fingerprint>/
        data/<unit>.*           the stage's output
        units/<unit>.json       receipt: files, checksums, counts; published after the unit's files
        pictures/*              pictures for people to look at, PNG or WebP
        manifest.parquet        published last; one row per file, the rest in the schema's metadata
"""

from __future__ import annotations

import hashlib
import io
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import BaseModel, ConfigDict, ValidationError

from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_format, require_json_format

MANIFEST = "manifest.parquet"
INPUTS = "inputs"
"""Metadata key of trainings: hashes of the outputs they were made from, by asset."""
UNAVAILABLE = "unavailable"
"""Metadata key: the settings whose models a job had to do without. Every run then tries that job again."""
SCHEMA_VERSION = 1
_RECEIPT_FORMAT = 1
"""Not written while it is 1: release 0.1.1 repeats a unit whose receipt has a key that it does not know."""
_KEY = b"nextscale"

_SMALL_BYTES = 8_000
_AT_ONCE = 100


class FileEntry(BaseModel):
    """A published file. `path` is relative to the output folder."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    path: str
    bytes: int
    sha256: str
    rows: int = 0


class Receipt(BaseModel):
    """Proof that one unit of work is done: what it published and the outcome of its records."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    unit: str
    files: tuple[FileEntry, ...]
    counts: Counts
    metadata: dict[str, Any] = {}


class Manifest(BaseModel):
    """Everything a later stage needs to know about an earlier one.

    `metadata` holds figures that are a pure function of content and recipe, never a timestamp.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    asset: str
    partition: str | None
    fingerprint: str
    files: tuple[FileEntry, ...]
    counts: Counts
    metadata: dict[str, Any] = {}

    @property
    def hash(self) -> str:
        """The data version: changes exactly when the published content does."""
        body = {"files": [f.model_dump() for f in self.files], "counts": self.counts.model_dump()}
        return digest(body)

    def paths(self, suffix: str) -> list[str]:
        """Relative paths of the files with a suffix, in order."""
        return [f.path for f in self.files if f.path.endswith(suffix)]


def digest(value: Any) -> str:
    """SHA-256 (hex) of a JSON value in canonical form."""
    text = json.dumps(value, sort_keys=True, separators=(",", ":"), ensure_ascii=False, allow_nan=False)
    return hashlib.sha256(text.encode()).hexdigest()


def fingerprint(asset: str, version: str, settings: dict[str, Any], inputs: dict[str, list[str]]) -> str:
    """16 hex digits that identify a stage's output, from recipe settings, code version and input hashes."""
    return digest({"asset": asset, "version": version, "settings": settings, "inputs": inputs})[:16]


class Output:
    """The folder a job publishes into. Cheap to create; safe to send to Ray workers."""

    def __init__(self, uri: str) -> None:
        self.uri = uri

    def publish(self, path: str, data: bytes, rows: int = 0) -> FileEntry:
        """Write one file atomically and return its entry."""
        checksum = storage.publish_bytes(storage.join(self.uri, path), data)
        return FileEntry(path=path, bytes=len(data), sha256=checksum, rows=rows)

    def publish_table(self, path: str, table: pa.Table, group_rows: int | None = None) -> FileEntry:
        """Write a Parquet file atomically; the same table gives the same bytes.

        Readers hold one row group in memory: `group_rows` limits its size if rows are large.
        """
        return self.publish(path, table_bytes(table, group_rows), table.num_rows)

    def picture(self, name: str, data: bytes) -> str:
        """Store a PNG or WebP for people to look at; return its URI."""
        ending = "webp" if data[8:12] == b"WEBP" else "png"
        uri = storage.join(self.uri, "pictures", f"{name}.{ending}")
        storage.publish_bytes(uri, data)
        return uri

    def pictures(self) -> dict[str, str]:
        """URIs of the pictures stored so far, by name."""
        found = storage.list_files(storage.join(self.uri, "pictures"))
        return {f.uri.rsplit("/", 1)[1].rpartition(".")[0]: f.uri for f in found}

    def finish_unit(self, receipt: Receipt) -> Receipt:
        """Publish a unit's receipt, after its files; return it as later runs will read it."""
        data = receipt.model_dump_json(indent=1).encode()
        storage.publish_bytes(storage.join(self.uri, "units", f"{receipt.unit}.json"), data)
        return Receipt.model_validate_json(data)

    def forget_unit(self, unit: str) -> None:
        """Remove a unit's receipt, so that the next run repeats the unit."""
        storage.remove(storage.join(self.uri, "units", f"{unit}.json"))

    def receipts(self) -> dict[str, Receipt]:
        """Receipts of the units that earlier runs finished, by name. Damaged receipts are ignored.

        Raises:
            UserError: a newer release wrote one.
        """
        found = {}
        uris = [file.uri for file in storage.list_files(storage.join(self.uri, "units"))]
        for uri, stored in zip(uris, storage._concurrently(storage.find_bytes, uris, self.uri), strict=True):
            data = require_json_format(stored or b"", _RECEIPT_FORMAT, "the receipt", uri)
            with suppress(ValidationError):
                receipt = Receipt.model_validate_json(data)
                found[receipt.unit] = receipt
        return found

    def changed(self, files: Iterable[FileEntry]) -> list[str]:
        """Paths of published files that are missing or have changed since they were published."""
        changed = []
        for file in files:
            uri = storage.join(self.uri, file.path)
            if not storage.exists(uri) or storage.sha256(uri) != file.sha256:
                changed.append(file.path)
        return changed

    def commit(self, manifest: Manifest) -> Manifest:
        """Publish the manifest: from now on the stage is done."""
        storage.clear_unfinished(self.uri)
        table = pa.Table.from_pylist([f.model_dump() for f in manifest.files], schema=_FILE_SCHEMA)
        header = manifest.model_dump(mode="json", exclude={"files"}) | {"schema_version": SCHEMA_VERSION}
        table = table.replace_schema_metadata({_KEY: json.dumps(header, sort_keys=True).encode()})
        storage.publish_bytes(storage.join(self.uri, MANIFEST), table_bytes(table))
        return manifest


_FILE_SCHEMA = pa.schema(
    [("path", pa.string()), ("bytes", pa.int64()), ("sha256", pa.string()), ("rows", pa.int64())]
)


def find_manifest(uri: str) -> Manifest | None:
    """The manifest of an output folder, or None if the stage is not finished."""
    data = storage.find_bytes(storage.join(uri, MANIFEST))
    return None if data is None else _manifest(uri, data)


def read_manifest(uri: str) -> Manifest:
    """The manifest of a finished output folder.

    Raises:
        UserError: the manifest is missing or damaged, or a newer release wrote it.
    """
    # If there is none, the second attempt says why.
    return find_manifest(uri) or _manifest(uri, storage.read_bytes(storage.join(uri, MANIFEST)))


def _manifest(uri: str, data: bytes) -> Manifest:
    # One command looks at the same manifests many times. Callers may change the figures of their copy.
    return _remembered(uri, data).model_copy(deep=True) if len(data) < _SMALL_BYTES else _parsed(uri, data)


@lru_cache(maxsize=256)
def _remembered(uri: str, data: bytes) -> Manifest:
    return _parsed(uri, data)


def _parsed(uri: str, data: bytes) -> Manifest:
    table, header = _read(uri, io.BytesIO(data))
    try:
        return Manifest(files=tuple(FileEntry(**row) for row in table.to_pylist()), **header)
    except (ValueError, TypeError) as error:
        raise _damaged(uri, error) from error


def read_files(uri: str, columns: list[str]) -> pa.Table:
    """Columns of a manifest's list of files, for outputs with so many that an object for each takes too much.

    Raises:
        UserError: see `read_manifest`.
    """
    with storage.open_input(storage.join(uri, MANIFEST)) as stream:
        return _read(uri, stream, columns)[0]


def _read(uri: str, stream: IO[bytes], columns: list[str] | None = None) -> tuple[pa.Table, dict[str, Any]]:
    """The list of files, and the other fields of a manifest."""
    path = storage.join(uri, MANIFEST)
    try:
        parquet = pq.ParquetFile(stream)
        header = json.loads(parquet.schema_arrow.metadata[_KEY])
        require_format(header.pop("schema_version"), SCHEMA_VERSION, "the manifest", path)
        return _table(parquet, columns), header
    except (ValueError, TypeError, LookupError) as error:
        raise _damaged(uri, error) from error


def _damaged(uri: str, error: Exception) -> UserError:
    path = storage.join(uri, MANIFEST)
    return UserError(f"the manifest is damaged ({error})", path, "Remove its folder and run again")


def input_hashes(inputs: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """Manifest hashes of finished outputs, given by folder."""
    return {asset: [one.hash for one in _read_manifests(folders)] for asset, folders in inputs.items()}


def _read_manifests(folders: Sequence[str]) -> Iterator[Manifest]:
    """`read_manifest` of many folders, of which only some are in memory at a time."""
    for start in range(0, len(folders), _AT_ONCE):
        yield from storage._concurrently(read_manifest, folders[start : start + _AT_ONCE], folders[start])


def table_bytes(table: pa.Table, group_rows: int | None = None) -> bytes:
    """A table as Parquet bytes, a pure function of its content."""
    buffer = io.BytesIO()
    pq.write_table(table, buffer, compression="zstd", write_statistics=True, row_group_size=group_rows)
    return buffer.getvalue()


def read_table(uri: str, columns: list[str] | None = None) -> pa.Table:
    """A Parquet file from local or S3 storage."""
    with storage.open_input(uri) as stream:
        return _table(pq.ParquetFile(stream), columns)


def _table(parquet: pq.ParquetFile, columns: list[str] | None) -> pa.Table:
    # On this thread: an Arrow thread that releases the stream while Python exits aborts the process.
    return parquet.read(columns=columns, use_threads=False)
