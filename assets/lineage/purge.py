"""This module implements `forget --purge`, which deletes the images of all forgotten records from a home.

The outputs of the stages that fetch and score records are rewritten as if these stages had rejected the
records. That changes their hashes, so all downstream outputs become stale. The downstream outputs lose the
records' content. They keep their catalogues, which are the lineage of earlier models. Every
step can be repeated safely after a kill.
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

from nextscale.assets.home.images.moving import release_outputs, release_unindexed_tars, remove_documents
from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import input_folders
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.catalogue import CATALOGUE, count_rows
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import MANIFEST, FileEntry, Output, read_table
from nextscale.jobs.common.formats.tar_index import INDEX, with_suffix
from nextscale.jobs.curate.forgotten import REASON
from nextscale.jobs.ingest.sources.fetched import pictures_tar
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards

_READS_SOURCE = ("/imported", "/fetched", *(source.measuring_stage for source in SOURCE_SPECS.values()))
_KEPT_COLUMNS = ("sample_id", "source", "shard", "part", "subset", "attempts", "tar", "member")
"""The catalogue columns that a purged row keeps. Its other columns are cleared."""

_PURGED = ".purged"
"""The suffix of a tar without its purged documents. It serves earlier models' pages, and no job reuses it."""

_OUTPUT = re.compile(r".+?/[0-9a-f]{16}(?=/)")


def purge(home: str, places: Sequence[Place], ids: Collection[int]) -> tuple[list[Place], set[str]]:
    """Delete the images, thumbnails, embeddings and tokens of some samples, and the previews that show them.

    The bytes of shared images stay in `shared-images/` until the caller has run `compact_images`.

    Args:
        places: all outputs of the home, in dependency order.

    Returns:
        The outputs that contained or showed the samples, and the folders of the outputs that are now
        incomplete.
    """
    release_unindexed_tars(home)  # `_strip` would delete them.
    wanted = pa.array(ids, pa.uint64())
    names = {place.folder: _names_in(place, wanted) for place in places}
    for place in (place for place in reversed(places) if place.asset.key.endswith(_READS_SOURCE)):
        # An imported record's id is not a hash of its content, so pass its name upstream instead.
        for folder in names.keys() & input_folders(place):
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
    # These evaluations copy the images and texts of their examples, and are quick to build again.
    for place in (
        one for one in touched.values() if one.asset.job.endswith(("families.run:run", "overview.run:run"))
    ):
        storage.remove(place.folder)
    stages = storage.list_folders(storage.join(home, "evals"))
    evaluations = [f"evals/{stage}/{name}" for stage in stages for name in ("families", "overview")]
    remove_unfinished(home, "curated", "tokens", *evaluations)
    remove_documents(home, set(map(format_id, ids)))
    # The entries in this cache are named by a hash of their pixels, so they cannot be looked up by id.
    storage.remove(storage.join(home, "cache", "latents-1"))
    return list(touched.values()), incomplete


def remove_unfinished(home: str, *areas: str) -> None:
    """Delete the unfinished outputs in some folders of the home, except downloads.

    A job would otherwise resume these outputs with the records that it had already read.
    """
    for area in areas:
        uris = {file.uri for file in storage.list_files(storage.join(home, area))}
        paths = {found[0] for uri in uris if (found := _OUTPUT.match(uri.removeprefix(f"{home}/")))}
        folders = (storage.join(home, path) for path in paths if "/fetched/" not in path)
        unfinished = [one for one in folders if storage.join(one, MANIFEST) not in uris]
        release_outputs(home, unfinished)
        for folder in unfinished:
            storage.remove(folder)


def _names_in(place: Place, ids: pa.Array) -> set[str]:
    """Return the record names of the given samples in an output's catalogue.

    Samples that an earlier stage had already rejected are left out.
    """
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
    """Yield each of an output's tables in which `column` has one of the values.

    Each item is the table's path, the table, and a boolean mask of the matching rows.
    """
    assert place.manifest is not None
    for path in place.manifest.paths(".parquet"):
        uri = storage.join(place.folder, path)
        if column in (found := read_table(uri, [column])).column_names and len(_among(found, column, values)):
            yield path, read_table(uri), pc.is_in(found[column], values)


def _with_values(table: pa.Table, chosen: pa.ChunkedArray, values: dict[str, str | None]) -> pa.Table:
    """Return the table with some columns set to `values` in the rows that the mask `chosen` selects."""
    for number, field in enumerate(table.schema):
        if field.name in values and (field.nullable or values[field.name]):
            column = pc.if_else(chosen, pa.scalar(values[field.name], field.type), table[number])
            table = table.set_column(number, field, column)
    return table


def _reject(place: Place, names: pa.Array) -> None:
    """Rewrite an output and its manifest as if its job had rejected the named records."""
    assert place.manifest is not None
    output, changed = Output(place.folder), list[FileEntry]()
    # An import's catalogue lists even unusable records as kept, so it is not rewritten.
    is_import = place.asset.key.endswith("/imported")
    for path, table, chosen in _tables(place, "source", names):
        if path.endswith("earlier.parquet") or (is_import and "status" in table.column_names):
            continue
        gone = dict.fromkeys(set(table.column_names) - set(_KEPT_COLUMNS)) | {
            "status": "rejected",
            "reason": REASON,
        }
        changed.append(output.publish_table(path, _with_values(table, chosen, gone)))
    catalogue = read_table(storage.join(place.folder, CATALOGUE))
    if "member" in catalogue.column_names:
        changed += _remove_downloads(output, catalogue)
    files = {file.path: file for file in (*place.manifest.files, *changed)}
    storage.remove(storage.join(place.folder, "units"))  # The receipts have the checksums of the old files.
    update = {"files": tuple(files.values()), "counts": count_rows(catalogue)}
    output.commit(place.manifest.model_copy(update=update))


def _remove_downloads(output: Output, ledger: pa.Table) -> Iterable[FileEntry]:
    """Rewrite the download tars and shard listing without the purged images, and yield the new files."""
    keys = defaultdict[str, set[str]](set)
    for row in ledger.filter(pc.equal(ledger["reason"], REASON)).to_pylist():
        if row["tar"]:
            keys[row["tar"]].add(row["member"].partition(".")[0])
    for path, some in keys.items():
        with open_checked_tar(io.BytesIO(storage.read_bytes(storage.join(output.uri, path)))) as tar:
            files = {one.name: tar.extractfile(one) for one in tar if one.name.partition(".")[0] not in some}
            members = {name: file.read() for name, file in files.items() if file}
        yield output.publish(path, pictures_tar(members), sum(name.endswith(".json") for name in members))
    kept = Counter(ledger.filter(pc.equal(ledger["status"], "kept"))["shard"].to_pylist())
    yield publish_shards(output, [replace(one, records=kept[one.name]) for one in read_shards(output.uri)])


def _strip(place: Place, ids: pa.Array) -> None:
    """Delete the samples from an output's tables, and from its tars that have no index.

    Catalogues keep these rows, but their binary columns are cleared.
    """
    assert place.manifest is not None
    output, keys = Output(place.folder), set(map(format_id, ids.to_pylist()))
    for path, table, chosen in _tables(place, "sample_id", ids):
        if "status" in table.column_names:
            binary = [field.name for field in table.schema if pa.types.is_binary(field.type)]
            output.publish_table(path, _with_values(table, chosen, dict.fromkeys(binary)))
        else:
            output.publish_table(path, table.filter(pc.invert(chosen)))
    for path in place.manifest.paths(".tar"):
        if not _has_index(place.folder, path) and (stored := find_stored_tar(place.folder, path)):
            _strip_tar(storage.join(place.folder, stored), storage.join(place.folder, path + _PURGED), keys)


def _has_index(folder: str, path: str) -> bool:
    return storage.exists(storage.join(folder, with_suffix(path, INDEX)))


def find_stored_tar(folder: str, path: str) -> str | None:
    """Return the path of an output's tar, or of what a purge has left of it, or None if both are missing."""
    if _has_index(folder, path):
        return path
    return next((one for one in (path, path + _PURGED) if storage.exists(storage.join(folder, one))), None)


def _strip_tar(uri: str, purged: str, keys: set[str]) -> None:
    """Replace a tar that has one of the sample ids `keys` by the file `purged`, with its other documents."""
    buffer = io.BytesIO()
    with storage.open_input(uri) as stream, open_checked_tar(stream) as tar:
        others = [one for one in tar.getmembers() if one.name.partition(".")[0] not in keys]
        if len(others) == len(tar.getmembers()):
            return
        with tarfile.open(fileobj=buffer, mode="w") as rest:
            for member in (one for one in others if one.isreg()):
                rest.addfile(member, tar.extractfile(member))
    storage.publish_bytes(purged, buffer.getvalue())
    if uri != purged:
        storage.remove(uri)


def _remove_previews(place: Place) -> None:
    """Delete an output's contact sheets and reconstructed images. Images that a model generated are kept."""
    if place.asset.key.endswith(("/fixed_prompts", "/rl/rewards")) or place.asset.group == "benchmarks":
        return
    storage.remove(storage.join(place.folder, "pictures"))
    for path in (
        place.manifest.paths(".png") if place.manifest and place.asset.area.startswith("evals/") else ()
    ):
        storage.remove(storage.join(place.folder, path))
