"""This module finds the tars whose images are lost, and points earlier outputs at the restored images.

`incomplete_outputs.py` does the restoring itself: it lets the job repeat the units of these tars.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress

from nextscale.assets.home.earlier_outputs import list_nearby_partitions, list_other_outputs
from nextscale.assets.home.images.moving import SUMMARY, lock_images, update_index
from nextscale.assets.home.images.references import list_indexed_tars
from nextscale.assets.home.images.sharing import writes_documents
from nextscale.assets.home.locate import Place
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.formats.known_images import KnownImages, read_indexes
from nextscale.jobs.common.formats.tar_index import INDEX, find_damaged, find_home, with_suffix


def find_unreadable_tars(place: Place) -> dict[str, str]:
    """Return the path of each tar of an output that cannot be read whole, with the URI of the file at fault.

    For an intact output, this reads one small file and lists a few folders.
    """
    if not (place.manifest and writes_documents(place.asset)) or _is_known_intact(
        place.folder, must_be_complete=True
    ):
        return {}
    entries = {
        storage.join(place.folder, one.path): one for one in place.manifest.files if one.path.endswith(".tar")
    }
    listed = {one.uri: one.bytes for one in storage.list_files(storage.join(place.folder, "data"))}
    # Each tar is at fault until its index has been read.
    faults = {
        uri: index
        for uri, one in entries.items()
        if (index := with_suffix(uri, INDEX)) in listed or one.content
    }
    needs = {}
    for found in read_indexes(list(faults), skip_damaged=True):
        is_complete = sum(one.is_document for one in found.members) == entries[found.uri].rows
        if is_complete and not any(one.is_pruned for one in found.members):
            index = faults.pop(found.uri)
            needs[found.uri] = found.tars | {index: listed.get(index, 0)}
    damaged = find_damaged(sizes := {uri: size for some in needs.values() for uri, size in some.items()})
    faults |= {uri: max(lost) for uri, some in needs.items() if (lost := damaged.intersection(some))}
    if sizes and not faults:
        _write_summary(place.folder, sizes, is_complete=True)
    return {entries[uri].path: fault for uri, fault in faults.items()}


def mend_earlier_outputs(place: Place, home: str) -> None:
    """Point the stage's other outputs for nearby drops at this output's copy of each image they have lost."""
    if not writes_documents(place.asset):
        return
    areas = (place.asset.folder(home, one, "") for one in list_nearby_partitions(place, 1))
    for folder in (one for area in areas for one in list_other_outputs(area, place)):
        if find_home(f"{folder}/data/") != home or _is_known_intact(folder, must_be_complete=False):
            continue
        tars = list_indexed_tars(folder)
        sizes = {uri: size for one in read_indexes(tars, skip_damaged=True) for uri, size in one.tars.items()}
        if damaged := find_damaged(sizes):
            with lock_images(home):
                _replace_lost(tars, damaged, place.folder)
        elif sizes:
            _write_summary(folder, sizes, is_complete=False)


def _replace_lost(tars: Sequence[str], damaged: Collection[str], restored: str) -> None:
    images = KnownImages(read_indexes(list_indexed_tars(restored), skip_damaged=True))
    for index in read_indexes(tars, skip_damaged=True):
        copies = (images.find(one.sha256, one.name) if one.tar in damaged else None for one in index.members)
        update_index(index, [copy or one for copy, one in zip(copies, index.members, strict=True)])


def _write_summary(folder: str, sizes: Mapping[str, int], is_complete: bool) -> None:
    """Cache the files that an output needs, and whether it is known to have lost nothing to pruning."""
    home = find_home(uri := storage.join(folder, SUMMARY))
    files = {one.removeprefix(f"{home}/"): size for one, size in sorted(sizes.items())}
    with suppress(UserError):  # The home may be read-only.
        storage.publish_bytes(uri, json.dumps({"files": files, "is_complete": is_complete}).encode())


def _is_known_intact(folder: str, must_be_complete: bool) -> bool:
    """Return whether an output has a summary, and all files in that summary are intact."""
    home = find_home(uri := storage.join(folder, SUMMARY))
    try:
        summary = json.loads(storage.find_bytes(uri) or b"")
        sizes = {storage.join(home, path): size for path, size in summary["files"].items()}
        return (summary["is_complete"] or not must_be_complete) and not find_damaged(sizes)
    except ValueError, TypeError, LookupError, AttributeError:
        return False
