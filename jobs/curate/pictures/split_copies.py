"""Match the measured records of a dataset's training split with their copies in its other splits."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import pyarrow as pa

from nextscale.jobs.curate.pictures import looks
from nextscale.jobs.curate.pictures.duplicates import HashIndex
from nextscale.jobs.curate.pictures.settings import Duplicates

COLUMNS = ("source", "sha256", "pictures", *looks.COLUMNS)
"""The columns of a family's measures that identify a record's content. Each family has only some of them."""


def match_copies(training: Iterable[pa.Table], others: pa.Table) -> Iterator[tuple[str, str]]:
    """Yield the name of each training record that has a copy among `others`, and the name of that copy."""
    by_checksum = {checksum: name for name, checksum in _iter_checksums(others)}
    others = _select_images(others)
    known = looks.Looks.of(others) if len(others) else None
    index, limits = known and HashIndex(known.hashes_N), Duplicates()
    for rows in training:
        yield from ((name, by_checksum[one]) for name, one in _iter_checksums(rows) if one in by_checksum)
        if not (known and index and len(rows := _select_images(rows))):
            continue
        own = looks.Looks.of(rows)
        for positions, numbers in index.near(own.hashes_N, limits.max_distance):
            for number in sorted(set(numbers.tolist())):
                copy = known.first_like(
                    own, number, positions[numbers == number], limits.max_colour_difference
                )
                if copy is not None:
                    yield rows["source"][number].as_py(), others["source"][copy].as_py()


def _select_images(rows: pa.Table) -> pa.Table:
    """Return the rows that have the visual signature of a single image."""
    if not set(looks.COLUMNS) <= set(rows.column_names) or rows.field("perceptual_hash").type != pa.uint64():
        return rows.slice(0, 0)
    return rows.filter(rows["perceptual_hash"].is_valid())


def _iter_checksums(rows: pa.Table) -> Iterator[tuple[str, str]]:
    """Yield a record's name with each of its checksums. Edits and dialogues have one for each image."""
    for row in rows.select([name for name in COLUMNS[:3] if name in rows.column_names]).to_pylist():
        own = row.get("sha256") or [image["sha256"] for image in row.get("pictures") or ()]
        yield from ((row["source"], one) for one in ([own] if isinstance(own, str) else own) if one)
