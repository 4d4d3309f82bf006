"""Write and read a stage's output: checksummed files, a receipt per work unit, and a final manifest.

A stage's output folder is named by its *fingerprint*: a hash of the settings, the code version and the hashes
of the input manifests. A folder with a manifest is therefore finished and correct, and a folder without one
is resumed unit by unit. A changed recipe writes to another folder, so nothing is overwritten.

    <home>/<area>/<name>/<partition>/<fingerprint>/
        data/<unit>.*           the stage's output
        units/<unit>.json       receipt: files, checksums, counts; written after the unit's files
        pictures/*              preview images, PNG or WebP
        manifest.parquet        written last; one row per file, other fields in the schema's metadata
"""

from __future__ import annotations

import io
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import lru_cache
from operator import not_
from typing import IO, Any

import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import BaseModel, ConfigDict, Field, ValidationError

from nextscale.infra.digests import digest as digest
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.formats import require_format, require_json_format

MANIFEST = "manifest.parquet"
INPUTS = "inputs"
"""The key in a training's manifest metadata that holds the hashes of its inputs, by asset name."""
UNAVAILABLE = "unavailable"
"""The key in a manifest's metadata for the list of settings that name a model the job could not load.

While that list is not empty, every run tries the job again.
"""
SCHEMA_VERSION = 2
"""The newest manifest format. Only a manifest with the column `content` has it, and others have format 1."""
_RECEIPT_FORMAT = 1
"""The newest receipt format that this release reads. It is not written into receipts while it is 1."""
_KEY = b"nextscale"

_SMALL_BYTES = 8_000
_MANIFESTS_PER_BATCH = 100


class FileEntry(BaseModel):
    """The path, size, checksum and row count of one output file. `path` is relative to the output folder."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    path: str
    bytes: int
    sha256: str
    """The checksum of the file. It is empty for a shared tar, which exists only as an index."""
    rows: int = 0
    content: str = Field(default="", exclude_if=not_)
    """A hash of a curated tar's documents and images, which is equal for a whole and a shared tar."""
    redacted: int = Field(default=0, exclude_if=not_)
    """The number of e-mail addresses that a curated tar's documents have lost. Only receipts store it."""

    @property
    def identity(self) -> str:
        """The hash that stands for the file in its output's hash."""
        return self.content or self.sha256


class Receipt(BaseModel):
    """The completion record of one work unit: the files that it wrote and the outcomes of its records."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    unit: str
    files: tuple[FileEntry, ...]
    counts: Counts
    metadata: dict[str, Any] = {}


class Manifest(BaseModel):
    """The index of a finished output: its files, record counts and metadata, which later stages read.

    `metadata` holds only values that are a pure function of the content and the recipe, never a timestamp.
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
        """The hash of the output's files and counts, which changes exactly when its content does.

        Dagster uses it as the asset's data version.
        """
        files = [{"path": f.path, "bytes": f.bytes, "sha256": f.identity, "rows": f.rows} for f in self.files]
        return digest({"files": files, "counts": self.counts.model_dump()})

    def paths(self, suffix: str) -> list[str]:
        """Return the relative paths of the output's files that end in `suffix`, in the manifest's order."""
        return [f.path for f in self.files if f.path.endswith(suffix)]


def fingerprint(asset: str, version: str, settings: dict[str, Any], inputs: dict[str, list[str]]) -> str:
    """Compute an output's 16-digit cache key from its asset, code version, settings and input hashes."""
    return digest({"asset": asset, "version": version, "settings": settings, "inputs": inputs})[:16]


class Output:
    """A job's output folder, with methods to write its files, receipts and manifest.

    The object is cheap to create and safe to send to Ray workers.
    """

    def __init__(self, uri: str) -> None:
        self.uri = uri

    def publish(self, path: str, data: bytes, rows: int = 0) -> FileEntry:
        """Write one file into the output folder atomically, and return its manifest entry."""
        checksum = storage.publish_bytes(storage.join(self.uri, path), data)
        return FileEntry(path=path, bytes=len(data), sha256=checksum, rows=rows)

    def publish_table(self, path: str, table: pa.Table, group_rows: int | None = None) -> FileEntry:
        """Write a table into the output folder as Parquet, atomically, and return its manifest entry.

        The same table always gives the same bytes. Readers hold one row group in memory, so set `group_rows`
        to limit the rows per group if rows are large.
        """
        return self.publish(path, table_bytes(table, group_rows), table.num_rows)

    def picture(self, name: str, data: bytes) -> str:
        """Write a PNG or WebP preview image into the output's `pictures` folder, and return its URI."""
        ending = "webp" if data[8:12] == b"WEBP" else "png"
        uri = storage.join(self.uri, "pictures", f"{name}.{ending}")
        storage.publish_bytes(uri, data)
        return uri

    def pictures(self) -> dict[str, str]:
        """Return the URIs of the preview images written so far, keyed by image name."""
        found = storage.list_files(storage.join(self.uri, "pictures"))
        return {f.uri.rsplit("/", 1)[1].rpartition(".")[0]: f.uri for f in found}

    def finish_unit(self, receipt: Receipt) -> Receipt:
        """Mark a work unit as finished by writing its receipt. Call this after writing the unit's files.

        Returns:
            The receipt after a round trip through JSON, exactly as later runs will read it.
        """
        data = receipt.model_dump_json(indent=1).encode()
        storage.publish_bytes(storage.join(self.uri, "units", f"{receipt.unit}.json"), data)
        return Receipt.model_validate_json(data)

    def forget_unit(self, unit: str) -> None:
        """Remove a unit's receipt, so that the next run repeats the unit."""
        storage.remove(storage.join(self.uri, "units", f"{unit}.json"))

    def receipts(self) -> dict[str, Receipt]:
        """Return the receipts of all finished work units, keyed by unit name. Damaged receipts are ignored.

        Raises:
            UserError: a newer release wrote one of the receipts.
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
        """Return the paths of the given files that are missing or no longer match their checksums."""
        changed = []
        for file in files:
            uri = storage.join(self.uri, file.path)
            if not storage.exists(uri) or storage.sha256(uri) != file.sha256:
                changed.append(file.path)
        return changed

    def commit(self, manifest: Manifest) -> Manifest:
        """Remove leftover temporary files and write the manifest, which marks the output as finished."""
        storage.clear_unfinished(self.uri)
        table = pa.Table.from_pylist([f.model_dump() for f in manifest.files], schema=_FILE_SCHEMA)
        header = manifest.model_dump(mode="json", exclude={"files"}) | {"schema_version": 1}
        if any(contents := [file.content for file in manifest.files]):
            table, header["schema_version"] = table.append_column("content", [contents]), SCHEMA_VERSION
        table = table.replace_schema_metadata({_KEY: json.dumps(header, sort_keys=True).encode()})
        storage.publish_bytes(storage.join(self.uri, MANIFEST), table_bytes(table))
        return manifest


_FILE_SCHEMA = pa.schema(
    [("path", pa.string()), ("bytes", pa.int64()), ("sha256", pa.string()), ("rows", pa.int64())]
)


def find_manifest(uri: str) -> Manifest | None:
    """Read the manifest of an output folder, or return None if the output is not finished."""
    data = storage.find_bytes(storage.join(uri, MANIFEST))
    return None if data is None else _load_manifest(uri, data)


def read_manifest(uri: str) -> Manifest:
    """Read the manifest of a finished output folder.

    Raises:
        UserError: the manifest is missing or damaged, or a newer release wrote it.
    """
    # If the manifest is missing, `read_bytes` raises an error that says why.
    return find_manifest(uri) or _load_manifest(uri, storage.read_bytes(storage.join(uri, MANIFEST)))


def _load_manifest(uri: str, data: bytes) -> Manifest:
    if len(data) >= _SMALL_BYTES:
        return _parse_manifest(uri, data)
    # Cache small manifests, because one command reads them many times. Copy their mutable parts.
    cached = _parse_manifest_cached(uri, data)
    counts = cached.counts.model_copy(deep=True)
    return cached.model_copy(update={"counts": counts, "metadata": json.loads(json.dumps(cached.metadata))})


@lru_cache(maxsize=256)
def _parse_manifest_cached(uri: str, data: bytes) -> Manifest:
    return _parse_manifest(uri, data)


def _parse_manifest(uri: str, data: bytes) -> Manifest:
    table, header = _read(uri, io.BytesIO(data))
    try:
        return Manifest(files=tuple(FileEntry(**row) for row in table.to_pylist()), **header)
    except (ValueError, TypeError) as error:
        raise _damaged_manifest_error(uri, error) from error


def read_files(uri: str, columns: list[str]) -> pa.Table:
    """Read some columns of a manifest's file list as an Arrow table.

    Use this for outputs with so many files that one `FileEntry` object each would be too expensive.

    Raises:
        UserError: see `read_manifest`.
    """
    with storage.open_input(storage.join(uri, MANIFEST)) as stream:
        return _read(uri, stream, columns)[0]


def _read(uri: str, stream: IO[bytes], columns: list[str] | None = None) -> tuple[pa.Table, dict[str, Any]]:
    """Parse a manifest file into its table of files and a dictionary of its other fields."""
    path = storage.join(uri, MANIFEST)
    try:
        parquet = pq.ParquetFile(stream)
        header = json.loads(parquet.schema_arrow.metadata[_KEY])
        require_format(header.pop("schema_version"), SCHEMA_VERSION, "the manifest", path)
        return _table(parquet, columns), header
    except (ValueError, TypeError, LookupError) as error:
        raise _damaged_manifest_error(uri, error) from error


class DamagedManifestError(UserError):
    """An output's manifest exists, but cannot be read."""


def _damaged_manifest_error(uri: str, error: Exception) -> UserError:
    path = storage.join(uri, MANIFEST)
    return DamagedManifestError(f"the manifest is damaged ({error})", path, "Remove its folder and run again")


def input_hashes(inputs: Mapping[str, Sequence[str]]) -> dict[str, list[str]]:
    """Return the manifest hashes of each input asset, given the asset's finished output folders."""
    return {asset: [one.hash for one in _read_manifests(folders)] for asset, folders in inputs.items()}


def _read_manifests(folders: Sequence[str]) -> Iterator[Manifest]:
    """Yield the manifest of each folder in order, reading them in batches to limit memory use."""
    for start in range(0, len(folders), _MANIFESTS_PER_BATCH):
        yield from storage._concurrently(
            read_manifest, folders[start : start + _MANIFESTS_PER_BATCH], folders[start]
        )


def table_bytes(table: pa.Table, group_rows: int | None = None) -> bytes:
    """Serialise a table as Parquet. The same table always gives the same bytes."""
    buffer = io.BytesIO()
    pq.write_table(table, buffer, compression="zstd", write_statistics=True, row_group_size=group_rows)
    return buffer.getvalue()


class DamagedTableError(UserError, pa.ArrowInvalid):  # type: ignore[misc]  # pyarrow has no type hints.
    """A stored Parquet file exists, but cannot be read.

    It is an Arrow error too, because callers that can do without the file catch those.
    """


@contextmanager
def _name_damage(uri: str) -> Iterator[None]:
    try:
        yield
    except (pa.ArrowInvalid, OSError) as error:
        # Arrow reports a damaged page as a plain OSError. A failing disk or store is no reason to delete.
        if isinstance(error, OSError) and (error.errno or type(error) is not OSError):
            raise
        fix = "Restore it from a backup, or remove its output's folder and run again"
        raise DamagedTableError("the file is damaged", uri, fix) from error


class _StoredTable(pq.ParquetFile):  # type: ignore[misc]  # pyarrow has no type hints.
    """A Parquet file whose reads name it if it is damaged. A caller's own Arrow errors stay as they are."""

    def __init__(self, stream: IO[bytes], uri: str) -> None:
        self._uri = uri
        with _name_damage(uri):
            super().__init__(stream)

    def read(self, *arguments: Any, **options: Any) -> pa.Table:
        with _name_damage(self._uri):
            return super().read(*arguments, **options)

    def iter_batches(self, *arguments: Any, **options: Any) -> Iterator[pa.RecordBatch]:
        with _name_damage(self._uri):
            yield from super().iter_batches(*arguments, **options)


@contextmanager
def open_table(uri: str) -> Iterator[pq.ParquetFile]:
    """Open a stored Parquet file, from a local path or an object store, to read it in parts.

    Raises:
        DamagedTableError: the file is not valid Parquet. A damaged page raises this when it is read.
    """
    with storage.open_input(uri) as stream:
        yield _StoredTable(stream, uri)


def read_table(uri: str, columns: list[str] | None = None) -> pa.Table:
    """Read a Parquet file from a local path or an object store, optionally only some of its columns.

    Raises:
        DamagedTableError: the file is not valid Parquet.
    """
    with open_table(uri) as parquet:
        return _table(parquet, columns)


def _table(parquet: pq.ParquetFile, columns: list[str] | None) -> pa.Table:
    # Use no Arrow threads: if one releases the stream while Python exits, the process aborts.
    return parquet.read(columns=columns, use_threads=False)
