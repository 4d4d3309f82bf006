"""Split catalogue rows into work units, and re-read the rows' original records from the source."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter
from pathlib import PurePosixPath
from typing import Any

import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.infra.outputs.splits import SPLIT
from nextscale.jobs.common.media.padding import Box
from nextscale.jobs.common.media.portable import encode_png_or_jpeg
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.common.runtime.read_ahead import read_ahead
from nextscale.jobs.common.runtime.unit_progress import count_reused
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.ingest.sources import AnyRecord, Record
from nextscale.jobs.ingest.sources.read import read_images
from nextscale.jobs.ingest.sources.settings import Source
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.model.images.decoding import decode_rgba

UNIT_BYTES = 256 << 20
"""The maximum total size of a work unit's records. A worker that writes a tar holds them all in memory."""

UNPADDED_BOX = pa.field("unpadded_box", pa.list_(pa.int32()))
"""The column with the box between the bars of a padded image. A drop without such images has no such column.

The row's width, height and measures then describe that box, while its bytes and checksum describe the file.
"""

Row = dict[str, Any]


@dataclass(frozen=True)
class ShardRows:
    """The catalogue rows of one work unit, together with the shard that contains their records."""

    shard: Shard
    rows: tuple[Row, ...]

    @property
    def sources(self) -> frozenset[str]:
        """The names (`Record.source`) of the unit's records."""
        return frozenset(row["source"] for row in self.rows)


def plan_units(
    rows: list[Row], shards: list[Shard], unit_bytes: int | None = UNIT_BYTES
) -> list[Unit[ShardRows]]:
    """Split catalogue rows into work units: one per shard, or several if the shard exceeds `unit_bytes`.

    Args:
        rows: catalogue rows with the columns `shard` and `source`, and `bytes` if there is a limit.
        shards: the drop's shards.
        unit_bytes: the size limit of a unit, or None for no limit. A larger record gets a unit of its own.
    """
    by_name = {shard.name: shard for shard in shards}
    ordered = sorted(rows, key=itemgetter("shard", "source"))
    units = []
    for name, group in groupby(ordered, key=lambda row: str(row["shard"])):
        for number, part in enumerate(cut(group, lambda row: row["bytes"] if unit_bytes else 0, unit_bytes)):
            unit_name = f"{name}-{number:03d}" if number else name
            units.append(Unit(unit_name, ShardRows(by_name[name], tuple(part)), len(part)))
    return units


def take_earlier(part: ShardRows, earlier: Earlier[Row] | None) -> tuple[dict[str, Row], ShardRows]:
    """Return the earlier results for a unit's sample ids by record name, and the rows that have no result."""
    results = ((row["source"], earlier.get(row["sample_id"])) for row in part.rows) if earlier else ()
    found = {name: result | {"source": name} for name, result in results if result}
    count_reused(len(found))
    return found, ShardRows(part.shard, tuple(row for row in part.rows if row["source"] not in found))


def tar_units(folder: str) -> list[Unit[str]]:
    """Create one work unit for each tar in a finished output folder, with the tar's path as payload."""
    tars = [file for file in read_manifest(folder).files if file.path.endswith(".tar")]
    return [Unit(PurePosixPath(file.path).stem, file.path, max(1, file.rows)) for file in tars]


def cut[T](items: Iterable[T], size_of: Callable[[T], int], limit: int | None) -> Iterator[list[T]]:
    """Split items into consecutive groups whose total size is at most `limit`.

    An item that exceeds the limit gets a group of its own.
    """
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


def select_rows(images: pa.Table, columns: Iterable[str]) -> list[Row]:
    """Convert the given columns of an image catalogue to rows, with the split and the box of any padding."""
    more: tuple[str, ...] = (UNPADDED_BOX.name, "format") if UNPADDED_BOX.name in images.column_names else ()
    more += (SPLIT,) if SPLIT in images.column_names else ()
    rows: list[Row] = images.select(list(dict.fromkeys([*columns, *more]))).to_pylist()
    return rows


def crop_image(row: Row, data: bytes, box: Box | None) -> tuple[Row, bytes]:
    """Crop an image file to a box, and return its updated row and its new bytes. None changes nothing."""
    if box is None:
        return row, data
    image = decode_rgba(data, sys.maxsize).crop(box)
    suffix, data = encode_png_or_jpeg(image, row["format"])
    checksum = hashlib.sha256(data).hexdigest()
    return row | {"format": suffix, "width": image.width, "height": image.height, "sha256": checksum}, data


def remove_padding(row: Row, data: bytes) -> tuple[Row, bytes]:
    """Crop off the bars of a padded image, and return its updated row and its bytes."""
    return crop_image(row, data, row.get(UNPADDED_BOX.name))


def read_originals(
    part: ShardRows, source: Source, *, skip_changed: bool = False, keep_padding: bool = False
) -> Iterator[tuple[Row, bytes]]:
    """Re-read a unit's images from the source, and yield each row with its image's bytes, in shard order.

    A padded image is cropped, and its row gets the new format and checksum, unless `keep_padding` is set.

    Raises:
        UserError: an image changed or vanished after it was measured. With `skip_changed`, its row is skipped
            instead; see `match`.
    """

    def same(row: Row, record: Record) -> bool:
        return record.image is not None and hashlib.sha256(record.image).hexdigest() == row["sha256"]

    if not part.rows:
        return
    records = read_images(source, part.shard, max(row["bytes"] for row in part.rows), part.sources)
    for row, record in match(part, records, same, "image", skip_changed=skip_changed):
        assert record.image is not None
        yield (row, record.image) if keep_padding else remove_padding(row, record.image)


def prefetch_originals(
    part: ShardRows, source: Source, *, keep_padding: bool = False
) -> Iterator[tuple[Row, bytes]]:
    """Yield the unchanged images of `read_originals`, while a thread reads the next ones."""
    originals = read_originals(part, source, skip_changed=True, keep_padding=keep_padding)
    return read_ahead(originals, lambda original: len(original[1]))


def match[R: AnyRecord](
    part: ShardRows,
    records: Iterable[R],
    same: Callable[[Row, R], bool],
    noun: str,
    *,
    skip_changed: bool = False,
) -> Iterator[tuple[Row, R]]:
    """Pair each catalogue row of a unit with its re-read record, and verify that the record is unchanged.

    The pairs are yielded one at a time, in the order of the records.

    Args:
        part: the unit's rows.
        records: the unit's records as they are in the source now, and any reports of damaged files.
        same: a function that returns whether a record still matches its row.
        noun: the word for a record in error messages, such as "image".
        skip_changed: whether to skip the rows whose record has changed or vanished, instead of raising. The
            caller must account for these rows with the reason `source_changed`.

    Raises:
        UserError: the source no longer matches the catalogue.
    """
    rows = {row["source"]: row for row in part.rows}
    for record in records:
        row = rows.pop(record.source, None)
        if row is None:  # Readers report damaged files even if their records were not requested.
            continue
        if record.reason != SOURCE_CHANGED and same(row, record):
            yield row, record
        elif not skip_changed:
            raise _make_changed_error(noun, record.source)
    if rows and not skip_changed:
        raise _make_changed_error(noun, min(rows))


def list_unread(part: ShardRows, read: Iterable[str]) -> list[str]:
    """Return the sorted names of a unit's records that are missing from `read`.

    These records were skipped on re-reading, because their files had changed or vanished.
    """
    return sorted(part.sources.difference(read))


def _make_changed_error(noun: str, place: str) -> UserError:
    return UserError(f"this {noun} changed after it was measured", place, "Run again to relist the source")
