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
from contextlib import suppress
from dataclasses import replace
from itertools import chain

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.assets.home.images.contents import list_sizes
from nextscale.assets.home.images.dropping import remove_documents
from nextscale.assets.home.images.moving import release_unindexed_tars, share_outputs
from nextscale.assets.home.images.references import locate_output
from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.by_content import (
    IMPORTED_RECORDS,
    Takedowns,
    find_names,
    find_rows_with_files,
    has_binary_data,
    is_binary,
    iter_curated_tars,
)
from nextscale.assets.lineage.home import input_folders
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.files.checked_tars import open_checked_tar
from nextscale.infra.outputs.catalogue import CATALOGUE, count_rows
from nextscale.infra.outputs.manifest import MANIFEST, FileEntry, Output, read_table
from nextscale.jobs.common.formats.tar_index import INDEX, PURGED, with_suffix
from nextscale.jobs.curate.forgotten import REASON
from nextscale.jobs.ingest.sources.fetched import pictures_tar
from nextscale.jobs.ingest.sources.places import video_of
from nextscale.jobs.ingest.sources.shards import publish_shards, read_shards

_READS_SOURCE = ("/imported", "/fetched", *(source.measuring_stage for source in SOURCE_SPECS.values()))
_KEPT_COLUMNS = ("sample_id", "source", "shard", "part", "subset", "attempts", "tar", "member")
"""The catalogue columns that a purged row keeps. Its other columns are cleared."""

_OUTPUT = re.compile(r".+?/[0-9a-f]{16}(?=/)")


def purge(home: str, places: Sequence[Place], takedowns: Takedowns) -> tuple[list[Place], set[str]]:
    """Delete the images, thumbnails, embeddings and tokens of forgotten samples, and the previews of them.

    The bytes of images stay in `shared-images/` until the caller has rewritten its tars. Unfinished outputs
    are also left to the caller.

    Args:
        places: all finished outputs of the home, in dependency order.

    Returns:
        The outputs that contained or showed the samples, and the folders of the outputs that are now
        incomplete.
    """
    release_unindexed_tars(home)  # `_strip_tars` would delete them.
    names = {
        place.folder: _names_in(place, takedowns.ids) | _find_imports(place, takedowns) for place in places
    }
    for place in (place for place in reversed(places) if place.asset.key.endswith(_READS_SOURCE)):
        # An imported record's id is not a hash of its content, so pass its name upstream instead.
        for folder in names.keys() & input_folders(place):
            names[folder] |= names[place.folder]
    tars = iter_curated_tars(storage.join(home, "curated"))
    with_documents = {locate_output(one.uri) for one in tars if takedowns.select_documents(one)}
    holding = {
        place.folder
        for place in places
        if names[place.folder] or place.folder in with_documents or _has_binary_data(place, takedowns)
    }
    touched, incomplete = dict[str, Place](), set[str]()
    # The previews go first, because a repeated purge may not recognise an output that is already stripped.
    for place in places:
        is_derived = not place.asset.partitioning.startswith("drop") and touched.keys() & input_folders(place)
        if place.folder in holding or is_derived:
            touched[place.folder] = place
            _remove_previews(place)
    for place in (one for one in places if one.folder in holding):
        if names[place.folder] and place.asset.key.endswith(_READS_SOURCE):
            _reject(place, pa.array(names[place.folder], pa.string()))
        else:
            _strip_tables(place, takedowns.ids)
            incomplete.add(place.folder)
    # These evaluations copy the images and texts of their examples, and are quick to build again.
    for place in (
        one for one in touched.values() if one.asset.job.endswith(("families.run:run", "overview.run:run"))
    ):
        storage.remove(storage.join(place.folder, MANIFEST))
        storage.remove(place.folder)
    _strip_tars(home, with_documents & touched.keys(), takedowns.keys)
    # The entries in this cache are named by a hash of their pixels, so they cannot be looked up by id.
    storage.remove(storage.join(home, "cache", "latents-1"))
    measured = (names[place.folder] for place in places if place.asset.key.endswith(_READS_SOURCE))
    _erase_imported(home, {video_of(name) for some in measured for name in some}, takedowns)
    return list(touched.values()), incomplete


def find_unfinished(home: str, *areas: str) -> list[str]:
    """Return the unfinished outputs in some folders of the home, except downloads and imports.

    A takedown deletes these outputs, because a job would resume them with the records that it had read.
    """
    uris = list_sizes(*(storage.join(home, area) for area in areas))
    paths = {found[0] for uri in uris if (found := _OUTPUT.match(uri.removeprefix(f"{home}/")))}
    folders = (storage.join(home, one) for one in paths if not re.search("/(fetched|imported)/", one))
    return sorted(one for one in folders if storage.join(one, MANIFEST) not in uris)


def _erase_imported(home: str, names: set[str], takedowns: Takedowns) -> None:
    """Delete the parts of record tables with a forgotten record. The source still has their other rows."""
    for uri in list_sizes(storage.join(home, "cache", "records-1")):
        if not uri.endswith(IMPORTED_RECORDS):
            continue
        with suppress(pa.ArrowException):  # A part that cannot be searched goes too.
            is_named = not names.isdisjoint(read_table(uri, ["source"])["source"].to_pylist())
            if not (is_named or find_rows_with_files(uri, takedowns.is_forgotten_file)):
                continue
        storage.remove(uri)


def _find_imports(place: Place, takedowns: Takedowns) -> set[str]:
    """Return the names of the records of a plug-in that have a forgotten file. Their ids do not show that."""
    paths = place.manifest.paths(IMPORTED_RECORDS) if place.manifest else []
    uris = (storage.join(place.folder, path) for path in paths)
    return set[str]().union(*(find_rows_with_files(uri, takedowns.is_forgotten_file) for uri in uris))


def _has_binary_data(place: Place, takedowns: Takedowns) -> bool:
    """Return whether an output has data of a forgotten sample, which its catalogue may not list."""
    is_searched = place.manifest and place.asset.area.startswith(("curated/", "tokens/"))
    paths = place.manifest.paths(".parquet") if place.manifest and is_searched else []
    return any(has_binary_data(storage.join(place.folder, path), takedowns.ids) for path in paths)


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


def _strip_tables(place: Place, ids: pa.Array) -> None:
    """Delete the samples from an output's tables. Catalogues keep the rows, without their binary columns."""
    output = Output(place.folder)
    # A table without sample ids, such as that of a clip's motion, names its records instead.
    by_name = _tables(place, "source", pa.array(find_names(place.folder, ids), pa.string()))
    unnumbered = (
        found
        for found in by_name
        if "sample_id" not in found[1].column_names
        and any(is_binary(field.type) for field in found[1].schema)
    )
    for path, table, chosen in chain(_tables(place, "sample_id", ids), unnumbered):
        if "status" in table.column_names:
            binary = [field.name for field in table.schema if is_binary(field.type)]
            output.publish_table(path, _with_values(table, chosen, dict.fromkeys(binary)))
        else:
            output.publish_table(path, table.filter(pc.invert(chosen)))


def _strip_tars(home: str, folders: Collection[str], keys: Collection[str]) -> None:
    """Delete the documents with some hex ids from finished outputs, which then have no plain tars."""
    share_outputs(home, folders)
    for uri in (one for one in list_sizes(*folders) if one.endswith((".tar", PURGED))):
        _strip_tar(uri, uri.removesuffix(PURGED) + PURGED, keys)
    remove_documents(home, keys)


def _has_index(folder: str, path: str) -> bool:
    return storage.exists(storage.join(folder, with_suffix(path, INDEX)))


def find_stored_tar(folder: str, path: str) -> str | None:
    """Return the path of an output's tar, or of what a purge has left of it, or None if both are missing."""
    if _has_index(folder, path):
        return path
    return next((one for one in (path, path + PURGED) if storage.exists(storage.join(folder, one))), None)


def _strip_tar(uri: str, purged: str, keys: Collection[str]) -> None:
    """Replace a tar that has no index by the file `purged`, without the documents with the hex ids `keys`."""
    buffer = io.BytesIO()
    try:
        with (
            storage.open_input(uri) as stream,
            open_checked_tar(stream) as tar,
            tarfile.open(fileobj=buffer, mode="w") as rest,
        ):
            for member in (one for one in tar if one.isreg() and one.name.partition(".")[0] not in keys):
                rest.addfile(member, tar.extractfile(member))
    except tarfile.TarError:
        return  # The check after the purge names the damaged file.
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
