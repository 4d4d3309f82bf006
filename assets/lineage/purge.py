"""`forget --purge`: remove the pixels of all forgotten records from a home.

The stages that fetch and measure records are rewritten as if they had rejected them. That changes their
hashes, so all later outputs become stale. Those lose the files that hold the records, but keep their
catalogues, which are the lineage of earlier models. Every step can be repeated after a kill.
"""

from __future__ import annotations

import io
import re
import tarfile
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import replace

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import input_folders
from nextscale.infra import storage
from nextscale.infra.catalogue import CATALOGUE, count_rows
from nextscale.infra.document import format_id
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.manifest import MANIFEST, FileEntry, Output, read_table
from nextscale.jobs.curate.forgotten import REASON
from nextscale.jobs.sources.fetched import pictures_tar
from nextscale.jobs.sources.shards import publish_shards, read_shards

_READS_SOURCE = ("/imported", "/fetched", *(source.measuring_stage for source in SOURCE_SPECS.values()))
_STAY = ("sample_id", "source", "shard", "part", "subset", "attempts", "tar", "member")
"""The columns that a rejected row keeps."""

_OUTPUT = re.compile(r".+?/[0-9a-f]{16}(?=/)")


def purge(home: str, places: Sequence[Place], ids: Collection[int]) -> tuple[list[Place], set[str]]:
    """Remove the images, thumbnails, embeddings and tokens of some samples, and the sheets that show them.

    Args:
        places: all outputs of the home, inputs first.

    Returns:
        The outputs that held or showed something of them, and the folders of those that are now incomplete.
    """
    wanted = pa.array(ids, pa.uint64())
    names = {place.folder: _names_in(place, wanted) for place in places}
    for place in (place for place in reversed(places) if place.asset.key.endswith(_READS_SOURCE)):
        for folder in names.keys() & input_folders(place):  # an imported record's id is not of its content
            names[folder] |= names[place.folder]
    touched, incomplete = dict[str, Place](), set[str]()
    for place in places:
        if names[place.folder] and place.asset.key.endswith(_READS_SOURCE):
            _reject(place, pa.array(names[place.folder], pa.string()))
        elif names[place.folder]:
            _strip(place, wanted)
            incomplete.add(place.folder)
        elif place.asset.partitioning.startswith("drop") or touched.keys().isdisjoint(input_folders(place)):
            continue
        touched[place.folder] = place
        _remove_previews(place)
    remove_unfinished(home, "curated", "tokens")
    # Its entries are named by their pixels, so they cannot be searched.
    storage.remove(storage.join(home, "cache", "latents-1"))
    return list(touched.values()), incomplete


def remove_unfinished(home: str, *areas: str) -> None:
    """Remove outputs that would be resumed with what they have read. Downloads stay."""
    for area in areas:
        uris = {file.uri for file in storage.list_files(storage.join(home, area))}
        paths = {found[0] for uri in uris if (found := _OUTPUT.match(uri.removeprefix(f"{home}/")))}
        for path in paths:
            if storage.join(home, path, MANIFEST) not in uris and "/fetched/" not in path:
                storage.remove(storage.join(home, path))


def _names_in(place: Place, ids: pa.Array) -> set[str]:
    """The names of some samples in an output's catalogue; not if an earlier stage had rejected them."""
    uri = storage.join(place.folder, CATALOGUE)
    if not (place.manifest and place.asset.area.startswith(("curated/", "tokens/")) and storage.exists(uri)):
        return set()
    table = read_table(uri, ["sample_id", "source", "stage"])
    rows = (
        _among(table, "sample_id", ids).to_pylist()
        if {"sample_id", "source"} <= {*table.column_names}
        else []
    )
    return {row["source"] for row in rows if row.get("stage") in (None, place.asset.key.rpartition("/")[2])}


def _among(table: pa.Table, column: str, values: pa.Array) -> pa.Table:
    return table.filter(pc.is_in(table[column], values))


def _tables(place: Place, column: str, values: pa.Array) -> Iterable[tuple[str, pa.Table, pa.ChunkedArray]]:
    """The tables of an output that have one of some values, each with its path and which rows have one."""
    assert place.manifest is not None
    for path in place.manifest.paths(".parquet"):
        uri = storage.join(place.folder, path)
        if column in (found := read_table(uri, [column])).column_names and len(_among(found, column, values)):
            yield path, read_table(uri), pc.is_in(found[column], values)


def _with_values(table: pa.Table, chosen: pa.ChunkedArray, values: dict[str, str | None]) -> pa.Table:
    for number, field in enumerate(table.schema):
        if field.name in values and (field.nullable or values[field.name]):
            column = pc.if_else(chosen, pa.scalar(values[field.name], field.type), table[number])
            table = table.set_column(number, field, column)
    return table


def _reject(place: Place, names: pa.Array) -> None:
    """Rewrite an output as if it had rejected the records with some names."""
    assert place.manifest is not None
    output, changed = Output(place.folder), list[FileEntry]()
    is_import = place.asset.key.endswith("/imported")  # whose catalogue lists unusable records as kept
    for path, table, chosen in _tables(place, "source", names):
        if path.endswith("earlier.parquet") or (is_import and "status" in table.column_names):
            continue
        gone = dict.fromkeys(set(table.column_names) - set(_STAY)) | {"status": "rejected", "reason": REASON}
        changed.append(output.publish_table(path, _with_values(table, chosen, gone)))
    catalogue = read_table(storage.join(place.folder, CATALOGUE))
    if "member" in catalogue.column_names:
        changed += _without_downloads(output, catalogue)
    files = {file.path: file for file in (*place.manifest.files, *changed)}
    storage.remove(storage.join(place.folder, "units"))  # their checksums are those of the old files
    update = {"files": tuple(files.values()), "counts": count_rows(catalogue)}
    output.commit(place.manifest.model_copy(update=update))


def _without_downloads(output: Output, ledger: pa.Table) -> Iterable[FileEntry]:
    """Rewrite the tars of fetched images, and their listing."""
    keys = defaultdict[str, set[str]](set)
    for row in ledger.filter(pc.equal(ledger["reason"], REASON)).to_pylist():
        if row["tar"]:
            keys[row["tar"]].add(row["member"].partition(".")[0])
    for path, some in keys.items():
        with tarfile.open(fileobj=io.BytesIO(storage.read_bytes(storage.join(output.uri, path)))) as tar:
            files = {one.name: tar.extractfile(one) for one in tar if one.name.partition(".")[0] not in some}
            members = {name: file.read() for name, file in files.items() if file}
        yield output.publish(path, pictures_tar(members), len(members) // 2)
    kept = Counter(ledger.filter(pc.equal(ledger["status"], "kept"))["shard"].to_pylist())
    yield publish_shards(output, [replace(one, records=kept[one.name]) for one in read_shards(output.uri)])


def _strip(place: Place, ids: pa.Array) -> None:
    """Remove the tars with some samples, and their rows from all tables but the catalogues."""
    assert place.manifest is not None
    output, keys = Output(place.folder), set(map(format_id, ids.to_pylist()))
    for path, table, chosen in _tables(place, "sample_id", ids):
        if "status" in table.column_names:
            binary = [field.name for field in table.schema if pa.types.is_binary(field.type)]
            output.publish_table(path, _with_values(table, chosen, dict.fromkeys(binary)))
        else:
            output.publish_table(path, table.filter(pc.invert(chosen)))
    for uri in filter(
        storage.exists, (storage.join(place.folder, one) for one in place.manifest.paths(".tar"))
    ):
        with storage.open_input(uri) as stream, tarfile.open(fileobj=stream, mode="r:") as tar:
            is_clean = keys.isdisjoint(name.partition(".")[0] for name in tar.getnames())
        if not is_clean:
            storage.remove(uri)


def _remove_previews(place: Place) -> None:
    """Remove contact sheets, and the reconstructions of an evaluation; not what a model has generated."""
    if place.asset.key.endswith("/fixed_prompts") or place.asset.group == "benchmarks":
        return
    storage.remove(storage.join(place.folder, "pictures"))
    for path in (
        place.manifest.paths(".png") if place.manifest and place.asset.area.startswith("evals/") else ()
    ):
        storage.remove(storage.join(place.folder, path))
