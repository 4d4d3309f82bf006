"""This module finds the tars whose images are lost, and points earlier outputs at the restored images.

`incomplete_outputs.py` does the restoring itself: it lets the job repeat the units of these tars.
"""

from __future__ import annotations

import json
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
    if not (place.manifest and writes_documents(place.asset)) or _is_known_intact(place.folder):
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
        home = find_home(summary := storage.join(place.folder, SUMMARY))
        paths = {uri.removeprefix(f"{home}/"): size for uri, size in sorted(sizes.items())}
        with suppress(UserError):  # The home may be read-only.
            storage.publish_bytes(summary, json.dumps(paths).encode())
    return {entries[uri].path: fault for uri, fault in faults.items()}


def mend_earlier_outputs(place: Place, home: str) -> None:
    """Point the stage's other outputs for nearby drops at this output's copy of each image they have lost."""
    if not writes_documents(place.asset):
        return
    areas = (place.asset.folder(home, one, "") for one in list_nearby_partitions(place, 1))
    folders = [one for area in areas for one in list_other_outputs(area, place) if not _is_known_intact(one)]
    tars = [tar for one in folders if find_home(f"{one}/data/") == home for tar in list_indexed_tars(one)]
    sizes = {uri: size for one in read_indexes(tars, skip_damaged=True) for uri, size in one.tars.items()}
    if not (damaged := find_damaged(sizes)):
        return
    with lock_images(home):
        images = KnownImages(read_indexes(list_indexed_tars(place.folder), skip_damaged=True))
        for index in read_indexes(tars, skip_damaged=True):
            update_index(
                index,
                [
                    images.find(one.sha256, one.name) or one if one.tar in damaged else one
                    for one in index.members
                ],
            )


def _is_known_intact(folder: str) -> bool:
    """Return whether an output has a summary, and all files in that summary are intact."""
    home = find_home(uri := storage.join(folder, SUMMARY))
    try:
        sizes = {
            storage.join(home, path): size
            for path, size in json.loads(storage.find_bytes(uri) or b"").items()
        }
    except (ValueError, AttributeError):
        return False
    return not find_damaged(sizes)
