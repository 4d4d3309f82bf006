"""Open and finish the output of a job that writes documents, whose tars may refer to stored images."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, digest, find_manifest
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.known_images import KnownImages, add_index, read_indexes
from nextscale.jobs.common.formats.tar_index import INDEX, find_damaged, with_suffix
from nextscale.jobs.common.formats.tar_writer import SMALL_TAR_BYTES, SharingOutput, share_whole_tars
from nextscale.jobs.common.runtime.units import Unit, run_units

SMALL_DATASET_BYTES = 8 << 20
"""The total size of the known images below which an output is written whole."""


def open_output(spec: JobSpec[Any], report: Reporter) -> Output:
    """Return the job's output folder for `publish_documents`."""
    if (sharing := spec.sharing) is None:
        return Output(spec.output)
    min_tar, min_total = (0, 0) if sharing.is_forced else (SMALL_TAR_BYTES, SMALL_DATASET_BYTES)
    tars = {
        storage.join(folder, file.path): file
        for folder in sharing.folders
        if (manifest := find_manifest(folder))
        for file in manifest.files
        if file.path.endswith(".tar") and (file.content or file.bytes >= min_tar)
    }
    _index_earlier_tars(spec, report, {uri: file for uri, file in tars.items() if not file.content})
    images = KnownImages(read_indexes([*_list_tars_to_restore(spec.output), *tars], skip_damaged=True))
    if images.size < min_total:
        identities, images = images.identities, KnownImages()
        images.identities = identities
    return SharingOutput(spec.output, images, min_tar)


def commit_documents(
    spec: JobSpec[Any], files: Iterable[FileEntry], counts: Counts, metadata: dict[str, Any]
) -> Manifest:
    """Write the manifest of an output from `open_output`, whose tars are then all whole or all shared."""
    return commit(spec, share_whole_tars(Output(spec.output), list(files)), counts, metadata)


def _list_tars_to_restore(folder: str) -> list[str]:
    """Return the tars of a reopened output that have lost images. Their other images are reused."""
    files = storage.list_files(storage.join(folder, "data"))
    tars = [with_suffix(one.uri, ".tar") for one in files if one.uri.endswith(INDEX)]
    needs = {one.uri: one.tars for one in read_indexes(tars, skip_damaged=True)}
    damaged = find_damaged({uri: size for some in needs.values() for uri, size in some.items()})
    return [uri for uri, some in needs.items() if not damaged.isdisjoint(some)]


def _index_earlier_tars(spec: JobSpec[Any], report: Reporter, tars: Mapping[str, FileEntry]) -> None:
    """Let the workers read and index the stored tars that have no index. This happens once per tar."""
    folders = {uri.rpartition("/")[0] for uri in tars}
    stored = {file.uri for folder in folders for file in storage.list_files(folder)}
    units = [
        Unit(digest(uri)[:16], (uri, file))
        for uri, file in tars.items()
        if uri in stored and with_suffix(uri, INDEX) not in stored
    ]
    scratch = Output(storage.join(spec.output, "indexing"))
    if units:
        run_units(scratch, units, _index_tar, report, noun="earlier tars indexed")
    if tars:
        storage.remove(scratch.uri)


def _index_tar(unit: Unit[tuple[str, FileEntry]]) -> Receipt:
    add_index(*unit.payload)
    return Receipt(unit=unit.name, files=(), counts=Counts())
