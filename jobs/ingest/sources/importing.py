"""Import the large files of a drop before it is measured, and split them into *pieces* for all cores.

A listing keeps one shard per file, so listing opens no large file, and a file stays in one drop, within which
duplicates are found. A piece is a part of the file's record table. A record has the same name in a piece as
in the whole file. Any other shard is imported by the worker that measures it; see `read.import_drafts`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt, digest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.ingest.sources import record_table
from nextscale.jobs.ingest.sources.file_keys import FileKeys
from nextscale.jobs.ingest.sources.places import place_of
from nextscale.jobs.ingest.sources.read import has_changed_files, import_drafts
from nextscale.jobs.ingest.sources.record_table import Index, RecordTable, list_pieces
from nextscale.jobs.ingest.sources.settings import (
    CommonCatalogSource,
    JsonlSource,
    LlavaOneVisionSource,
    MegaMathSource,
    MessagesSource,
    NemotronCcSource,
    ParquetSource,
    Source,
    TextJsonlSource,
    part_of,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.tabular.columnar import count_rows, is_columnar

MIN_PIECES = 4
"""The size, in pieces, up to which a file stays whole, because starting more workers would take longer."""

_TEXT_KINDS = (TextJsonlSource, NemotronCcSource, MessagesSource, MegaMathSource)
_IMAGE_KINDS = (JsonlSource, ParquetSource, CommonCatalogSource, LlavaOneVisionSource)
"""The other kinds of table are split when they are listed, into `shard_records` rows."""

_MIN_LINE_BYTES = 12
"""The size of the shortest line that names an image, which bounds the rows of a JSON Lines file."""


def split_large_files(
    spec: JobSpec[Any], report: Reporter, source: Source, shards: Sequence[Shard], max_bytes: int
) -> list[Shard]:
    """Return a drop's listed shards, with each large file replaced by its pieces.

    A file that this job has imported before is not opened. `max_bytes` is the limit for reading the records.
    """
    salt = hash_job(spec)
    tables = {
        one: table for one in shards if _may_split(source, one) and (table := RecordTable.find(source, one))
    }
    keys = {shard: FileKeys(source, shard, salt).hash_shard() for shard in tables}
    stored = {shard: table.read_index(max_bytes) for shard, table in tables.items()}
    indexes = {shard: one for shard, one in stored.items() if one and one.key and one.key == keys[shard]}
    large = [shard for shard in tables if _is_large(source, shard, indexes.get(shard))]
    if new := [shard for shard in large if shard not in indexes]:
        # An index is the receipt of an import, so the receipts of these units are not kept.
        storage.remove((scratch := Output(storage.join(spec.output, "import"))).uri)
        units = [Unit(shard.name, (shard, keys[shard])) for shard in new]
        run_units(scratch, units, partial(_import, source, max_bytes), report, spec.resources, noun="files")
        storage.remove(scratch.uri)
        indexes |= {shard: one for shard in new if (one := tables[shard].read_index(max_bytes))}
    pieces = {shard: list_pieces(shard, indexes[shard]) for shard in large if shard in indexes}
    split = {shard: own for shard, own in pieces.items() if len(own) > MIN_PIECES}
    return [one for shard in shards for one in split.get(shard, [shard])]


def hash_job(spec: JobSpec[Any]) -> str:
    """Hash everything besides its files on which the import and the measures of a record depend."""
    return digest([spec.asset, spec.version, spec.seed, as_compared(spec.settings)])


def _may_split(source: Source, shard: Shard) -> bool:
    one = part_of(source, shard.part)
    is_llava_json = isinstance(one, LlavaOneVisionSource) and not is_columnar(shard.files[0].uri)
    return isinstance(one, _TEXT_KINDS + _IMAGE_KINDS) and not is_llava_json


def _is_large(source: Source, shard: Shard, index: Index | None) -> bool:
    """Guess cheaply whether a file has several pieces. A smaller file is imported as it is measured.

    The answer is the same with and without the file's `index`, so that a resumed job has the same units.
    """
    file = replace(shard.files[0], uri=place_of(source, shard.files[0].uri))
    if has_changed_files(source, shard):
        return False
    if isinstance(part_of(source, shard.part), _TEXT_KINDS):
        return file.bytes > MIN_PIECES * record_table.PIECE_BYTES
    rows = file.bytes // _MIN_LINE_BYTES
    if is_columnar(file.uri):
        rows = sum(part.rows for part in index.parts) if index else count_rows(file)
    return rows > MIN_PIECES * record_table.PIECE_IMAGES


def _import(source: Source, max_bytes: int, unit: Unit[tuple[Shard, int | None]]) -> Receipt:
    shard, key = unit.payload
    rows = sum(1 for _ in import_drafts(source, shard, max_bytes, key))
    return Receipt(unit=unit.name, files=(), counts=Counts(total=rows, kept=rows))
