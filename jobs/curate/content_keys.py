"""Identify a record by its images alone, so that corrections and takedowns survive edits of its texts.

A sample id changes with a record's caption, and with the EXIF tags in its file. A *content key* changes with
neither. A record has up to two: a hash of the stored measures of its pixels, and a hash of its files'
checksums, which still matches on a machine that decodes the files slightly differently.

A key starts with a *probe*, a number from the catalogue. A search compares the probes first, and so reads the
large columns of few shards. Keys are stored in homes, so their computation must never change.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.outputs.manifest import MANIFEST, read_manifest, read_table

PIXEL_HASH = pa.field("pixel_hash", pa.string())
"""The column with a hash of the decoded images of a dialogue, which has no other measures of its pixels."""

_SUFFIX = ".scores.parquet"
_SSIM_STEPS = 10_000
_COLUMNS = [
    *("sample_id", "source", "sha256", "width", "height", "start", "end", "pictures", PIXEL_HASH.name),
    *("perceptual_hash", "luminance", "colours", "sharpness", "ssim", "compared", "before", "after"),
]


@dataclass(frozen=True)
class KeyedRecord:
    """A record's sample id, name and content keys."""

    sample_id: int
    name: str
    keys: tuple[str, ...]


def compute_keys(row: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the content keys for a row of measures. A text or an unreadable record has none."""
    size = row.get("width"), row.get("height")
    if row.get("luminance"):
        probe, span = row["perceptual_hash"], [f"{row.get(name) or 0:.3f}" for name in ("start", "end")]
        pixels = [row["luminance"], row["colours"], f"{row.get('sharpness') or 0:.3f}", size, span]
        return make_key(probe, pixels), make_key(probe, [row.get("sha256") or pixels, span])
    if row.get("before"):
        probe = int((row["ssim"] or 0) * _SSIM_STEPS) + _SSIM_STEPS
        # Only two images of an edit are measured.
        others = [one for at, one in enumerate(row["sha256"][:-1]) if at != row["compared"]]
        return make_key(probe, [row["before"], row["after"], size, others]), make_key(probe, row["sha256"])
    if row.get("pictures"):
        files = make_key(0, [one["sha256"] for one in row["pictures"]])
        return (make_key(0, [row[PIXEL_HASH.name]]), files) if row.get(PIXEL_HASH.name) else (files,)
    return ()


def make_key(probe: int, parts: Iterable[object]) -> str:
    """Build a content key from a probe and the values that identify the content."""
    data = b"\0".join(one if isinstance(one, bytes) else str(one).encode() for one in parts)
    return f"{probe:x}-{hashlib.blake2b(data, digest_size=8).hexdigest()}"


def parse_probe(key: str) -> int:
    """Return the probe at the start of a content key."""
    return int(key.partition("-")[0], 16)


def is_among(column: pa.ChunkedArray, numbers: Collection[int]) -> pa.ChunkedArray:
    """Return a mask of the sample ids or probes in a column that are among `numbers`."""
    return pc.is_in(column, pa.array(numbers, pa.uint64()))


def read_probes(folder: str) -> pa.Table:
    """Read the `sample_id`, `source`, `shard` and `probe` of the records in a measuring stage's output."""
    names = ["sample_id", "source", "shard"]
    rows = read_table(storage.join(folder, CATALOGUE), [*names, "perceptual_hash", "ssim"])
    if "perceptual_hash" in rows.column_names:
        probes = rows["perceptual_hash"]
    elif "ssim" in rows.column_names:
        probes = pc.add(pc.trunc(pc.multiply(rows["ssim"].fill_null(0), _SSIM_STEPS)), _SSIM_STEPS)
    else:
        probes = pa.repeat(0, len(rows))
    rows = rows.select(names).append_column("probe", probes.cast(pa.uint64()))
    return rows.filter(rows["probe"].is_valid())


def read_keys(folder: str, rows: pa.Table) -> Iterator[KeyedRecord]:
    """Yield the content keys of some rows of `read_probes`, for the records that have keys."""
    paths = {f"data/{shard}{_SUFFIX}" for shard in rows["shard"].unique().to_pylist()}
    for path in sorted(paths.intersection(read_manifest(folder).paths(_SUFFIX))) if paths else ():
        measures = read_table(storage.join(folder, path), _COLUMNS)
        for row in measures.filter(pc.is_in(measures["sample_id"], rows["sample_id"])).to_pylist():
            if keys := compute_keys(row):
                yield KeyedRecord(row["sample_id"], row["source"], keys)


def list_stored_outputs(folder: str) -> list[str]:
    """Return the finished outputs below a stage's folder, including stale outputs, the newest first."""
    uris = [file.uri for file in storage.list_files(folder) if file.uri.endswith(f"/{MANIFEST}")]
    return [uri.rpartition("/")[0] for uri in sorted(uris, key=storage.modified, reverse=True)]
