"""Split catalogue rows into units of work, and match them with their records, re-read from the source."""

from __future__ import annotations

import hashlib
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from pathlib import PurePosixPath
from typing import Any, TypeVar

from nextscale.infra.catalogue import SOURCE_CHANGED
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import read_manifest
from nextscale.jobs.runtime.units import Unit
from nextscale.jobs.sources import AnyRecord, Record
from nextscale.jobs.sources.read import read_pictures
from nextscale.jobs.sources.settings import Source
from nextscale.jobs.sources.shards import Shard

UNIT_BYTES = 256 << 20
"""Limit on the content of a unit of work; a worker that writes a tar holds it in memory."""

Row = dict[str, Any]
R = TypeVar("R", bound=AnyRecord)
T = TypeVar("T")


@dataclass(frozen=True)
class ShardRows:
    """The rows of one unit, and the shard with their records."""

    shard: Shard
    rows: tuple[Row, ...]

    @property
    def sources(self) -> frozenset[str]:
        """`Record.source` of the records."""
        return frozenset(row["source"] for row in self.rows)


def plan_units(
    rows: list[Row], shards: list[Shard], unit_bytes: int | None = UNIT_BYTES
) -> list[Unit[ShardRows]]:
    """Split rows into units: one per shard, or more if their content exceeds `unit_bytes`.

    Args:
        rows: with `shard`, `source` and `bytes`.
        shards: the drop's shards.
        unit_bytes: limit for a unit, exceeded only by a single larger record; None for no limit.
    """
    by_name = {shard.name: shard for shard in shards}
    ordered = sorted(rows, key=lambda row: (row["shard"], row["source"]))
    units = []
    for name, group in groupby(ordered, key=lambda row: str(row["shard"])):
        for number, part in enumerate(cut(group, lambda row: row["bytes"], unit_bytes)):
            unit_name = f"{name}-{number:03d}" if number else name
            units.append(Unit(unit_name, ShardRows(by_name[name], tuple(part)), len(part)))
    return units


def tar_units(folder: str) -> list[Unit[str]]:
    """One unit for each tar of a finished folder of documents: its path in the folder."""
    tars = [file for file in read_manifest(folder).files if file.path.endswith(".tar")]
    return [Unit(PurePosixPath(file.path).stem, file.path, max(1, file.rows)) for file in tars]


def cut(items: Iterable[T], size_of: Callable[[T], int], limit: int | None) -> Iterator[list[T]]:
    """Split items into parts, in order. Only a single larger item exceeds the limit for a part."""
    part: list[T] = []
    size = 0
    for item in items:
        if part and limit is not None and size + size_of(item) > limit:
            yield part
            part, size = [], 0
        part.append(item)
        size += size_of(item)
    if part:
        yield part


def read_originals(
    part: ShardRows, source: Source, *, skip_changed: bool = False
) -> Iterator[tuple[Row, bytes]]:
    """Yield each row of a part with the bytes of its picture, one at a time, in the order of the shard.

    Raises:
        UserError: the source no longer matches the catalogue, unless `skip_changed` is set; see `match`.
    """

    def same(row: Row, record: Record) -> bool:
        return record.image is not None and hashlib.sha256(record.image).hexdigest() == row["sha256"]

    largest = max(row["bytes"] for row in part.rows)
    records = read_pictures(source, part.shard, largest, part.sources)
    for row, record in match(part, records, same, "image", skip_changed=skip_changed):
        assert record.image is not None
        yield row, record.image


def match(
    part: ShardRows,
    records: Iterable[R],
    same: Callable[[Row, R], bool],
    noun: str,
    *,
    skip_changed: bool = False,
) -> Iterator[tuple[Row, R]]:
    """Yield each row of a part with its record, one at a time, in the order of the records.

    Args:
        part: the rows.
        records: the part's records as the source has them now, and any reports of damaged files.
        same: whether a record is still the one that its row describes.
        noun: what errors call a record.
        skip_changed: leave out the rows whose record has changed or vanished, instead of raising. The caller
            must account for them with the reason `source_changed`.

    Raises:
        UserError: the source no longer matches the catalogue.
    """
    rows = {row["source"]: row for row in part.rows}
    for record in records:
        row = rows.pop(record.source, None)
        if row is None:  # a reader reports a damaged file whichever records were requested
            continue
        if record.reason != SOURCE_CHANGED and same(row, record):
            yield row, record
        elif not skip_changed:
            raise _changed(noun, record.source)
    if rows and not skip_changed:
        raise _changed(noun, min(rows))


def list_unread(part: ShardRows, read: Iterable[str]) -> list[str]:
    """Return the names of the part's records that are not in `read`, because `match` skipped them."""
    return sorted(part.sources.difference(read))


def _changed(noun: str, place: str) -> UserError:
    return UserError(f"this {noun} changed after it was measured", place, "Run again to relist the source")
