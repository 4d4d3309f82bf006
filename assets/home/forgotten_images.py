"""This module stores the signatures of forgotten images, so that curation can reject later copies.

A signature consists of an image's checksum and its perceptual features. The table
`<home>/forgotten-images.parquet` is derived from `forgotten.json`, so a list that has no table yet gets
signatures too.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.forgotten_files import find_own_files
from nextscale.infra.families import SOURCE_SPECS, TEXT_ONLY, families_with_records
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import parse_id
from nextscale.infra.outputs.manifest import read_table, table_bytes
from nextscale.jobs.curate.content_keys import is_among, list_stored_outputs, read_keys, read_probes
from nextscale.jobs.curate.forgotten import EMBEDDED_IMAGES, SCHEMA, list_embedded, read_signatures

SIGNATURES = "forgotten-images.parquet"

SCORED = tuple(SOURCE_SPECS[family].measuring_stage for family in families_with_records("image"))
"""The keys of the scoring stages in which each record is a single image."""

WITH_SEVERAL_IMAGES = tuple(
    one for one in SOURCE_SPECS if one not in (*families_with_records("image"), *TEXT_ONLY)
)
"""The families whose records may have several images, as edits and clips do."""


def update_signatures(home: str, checksums: Mapping[int, str] | None = None) -> str | None:
    """Update the table of image signatures to match the home's list of forgotten documents.

    Args:
        checksums: the hex SHA-256 of forgotten images by their ids, in case no measuring stage lists them.

    Returns:
        The table's URI, or None if nothing is forgotten.
    """
    uri, table = storage.join(home, SIGNATURES), build_signatures(home)
    if checksums:
        rows = (
            row | {"sha256": row["sha256"] or checksums.get(row["sample_id"])} for row in table.to_pylist()
        )
        table = pa.Table.from_pylist(list(rows), SCHEMA)
    if not table.equals(read_signatures(uri)):
        storage.publish_bytes(uri, table_bytes(table))
    return uri if len(table) else None


def build_signatures(home: str) -> pa.Table:
    """Return the table of signatures for the home's list of forgotten documents, without storing it."""
    stored, ids = read_signatures(storage.join(home, SIGNATURES)), set(map(parse_id, read_forgotten(home)))
    rows = {row["sample_id"]: row for row in stored.to_pylist()}
    new = ids - rows.keys()
    # A stored table may lack these columns, which are then computed for all of its rows.
    lacking = {
        name: new if name in stored.column_names else ids for name in ("clip", "content_keys", "files")
    }
    if ids == rows.keys() and not any(lacking.values()):
        return stored
    rows |= {row["sample_id"]: row for row in signatures_of(home, new).to_pylist()}
    rows |= _find_clips(home, lacking["clip"])
    for found in (
        _find_content_keys(home, lacking["content_keys"]),
        find_own_files(home, lacking["files"], ids),
    ):
        rows |= {id_: rows.get(id_, {}) | row for id_, row in found.items()}
    return pa.Table.from_pylist([rows.get(one, {}) | {"sample_id": one} for one in sorted(ids)], SCHEMA)


def signatures_of(home: str, ids: set[int]) -> pa.Table:
    """Return a table with the signatures of the given samples, omitting samples that are not images."""
    wanted = pa.array(ids, pa.uint64())
    found = (
        table.filter(pc.is_in(table["sample_id"], wanted))
        for table in (read_all_signatures(home) if ids else ())
    )
    return pa.Table.from_pylist([row for table in found for row in table.to_pylist()], SCHEMA)


def _find_clips(home: str, ids: set[int]) -> dict[int, dict[str, Any]]:
    """Return the name and the video's checksum of each of the given samples that is a clip, by sample id."""
    wanted, found = pa.array(ids, pa.uint64()), dict[int, dict[str, Any]]()
    for uri in _list_measures(home, families_with_records("video")) if ids else ():
        table = read_table(uri, ["sample_id", "source", "sha256"])
        for row in table.filter(pc.is_in(table["sample_id"], wanted)).to_pylist():
            if row["sha256"] or row["sample_id"] not in found:
                clip = {"clip": row["source"], "video_sha256": row["sha256"]}
                found[row["sample_id"]] = clip | {"sample_id": row["sample_id"]}
    return found


def _list_measures(home: str, families: Iterable[str]) -> Iterator[str]:
    """Yield the URI of every table of measures that some families have stored in a home."""
    for family in families:
        files = storage.list_files(storage.join(home, "curated", SOURCE_SPECS[family].measuring_stage))
        yield from (file.uri for file in files if file.uri.endswith(".scores.parquet"))


def _find_content_keys(home: str, ids: set[int]) -> dict[int, dict[str, Any]]:
    """Return the content keys and the siblings of each given record with several images, by sample id."""
    found = dict[int, dict[str, Any]]()
    for family in WITH_SEVERAL_IMAGES if ids else ():
        folders = list_stored_outputs(storage.join(home, "curated", SOURCE_SPECS[family].measuring_stage))
        own = (rows.filter(is_among(rows["sample_id"], ids)) for rows in map(read_probes, folders))
        probes = {probe for rows in own for probe in rows["probe"].to_pylist()}
        keys, groups, drops = defaultdict[int, set[str]](set), defaultdict[str, set[int]](set), set[str]()
        for folder in folders if probes else ():
            rows, drop = read_probes(folder), folder.rpartition("/")[0]
            for record in read_keys(folder, rows.filter(is_among(rows["probe"], probes))):
                if record.sample_id in ids:
                    keys[record.sample_id].update(record.keys)
                # An older output of the drop may list the record itself, with an earlier text.
                for key in () if drop in drops else record.keys:
                    groups[key].add(record.sample_id)
            drops.add(drop)
        for id_, some in keys.items():
            siblings = set[int]().union(*(groups[key] for key in some)) - ids
            found[id_] = {"sample_id": id_, "content_keys": sorted(some), "siblings": sorted(siblings)}
    return found


def read_all_signatures(home: str) -> Iterator[pa.Table]:
    """Yield the signatures of all images that were ever scored in a home, as one table per shard."""
    for key in SCORED:
        for file in storage.list_files(storage.join(home, "curated", key)):
            if file.uri.endswith(".scores.parquet"):
                table = read_table(file.uri, SCHEMA.names)
                yield table.filter(table["sha256"].is_valid())
    for uri in _list_measures(home, WITH_SEVERAL_IMAGES):
        rows = read_embedded(uri)
        yield pa.Table.from_pylist([image for row in rows for image in list_embedded(row)], SCHEMA)


def read_embedded(uri: str) -> list[dict[str, Any]]:
    """Return the sample id and the `EMBEDDED_IMAGES` of each record in a table that has that column."""
    table = read_table(uri, ["sample_id", EMBEDDED_IMAGES.name])
    return list(table.to_pylist()) if EMBEDDED_IMAGES.name in table.column_names else []
