"""This module deletes images: it drops them from the outputs' indexes, and rewrites the shared tars.

The callers decide what may be deleted (see `pipelines/workspace/cleanup/needs.py`), and must hold
`lock_images`. Every function can be killed at any point, and repeated.
"""

from __future__ import annotations

import math
import tarfile
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from nextscale.assets.home.images.moving import (
    delete_files,
    index_outputs,
    move_tars,
    replace_tars,
    share_outputs,
    update_index,
)
from nextscale.assets.home.images.references import (
    References,
    list_image_files,
    list_indexed_tars,
    locate_output,
    read_layout,
)
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.formats.known_images import KnownImages, read_indexes
from nextscale.jobs.common.formats.tar_index import (
    DAMAGED,
    IMAGES,
    Member,
    TarIndex,
    find_home,
    is_intact,
    with_suffix,
)
from nextscale.jobs.common.formats.tar_writer import plan_image_tar, store_images


def compact_images(home: str, min_used: float) -> None:
    """Delete the unused tars in `shared-images/`. Rewrite a tar if it is damaged or used below `min_used`.

    Raises:
        DiskFullError: some tar could not be rewritten. Everything else is done.
    """
    storage.clear_unfinished(storage.join(home, IMAGES))
    if not (files := list_image_files(home)):
        return
    references = References(home)
    delete_files([one for one in files if with_suffix(one, ".tar") not in references.users])

    def select(uri: str) -> list[Member] | None:
        return references.plan_rewrite(uri, math.inf if with_suffix(uri, DAMAGED) in files else min_used)

    _rewrite_tars(home, [one for one in files if one in references.users], references, select)


def erase_unused_images(home: str, is_erased: Callable[[Member], bool]) -> int:
    """Delete only the chosen members among the unused ones in `shared-images/`.

    Returns:
        The number of unused images that stay.
    """
    references, left = References(home), set[bytes]()

    def select(uri: str) -> list[Member] | None:
        with suppress(tarfile.TarError):  # A purge reports the tars that it cannot read.
            used = set(references.select_used(members := read_layout(uri)))
            kept = [one for one in members if one in used or not is_erased(one)]
            left.update(one.sha256 for one in kept if not (one in used or one.is_document))
            return kept if len(kept) < len(members) else None
        return None

    _rewrite_tars(home, [one for one in list_image_files(home) if one.endswith(".tar")], references, select)
    files = list_image_files(home)
    stored = references.users.keys() | files.keys()
    delete_files([one for one in files if with_suffix(one, ".tar") not in stored])
    return len(left)


def prune_images(home: str, stale: Collection[str], current: Collection[str]) -> None:
    """Point the `stale` outputs at the images of the `current` outputs, and prune their other images.

    Raises:
        UserError: a current tar is missing or damaged, so a stale output may have the only copy of an image.
    """
    own = index_outputs(one for one in stale if find_home(f"{one}/data/") == home)
    images = _read_current_images(current) if own else KnownImages()

    def prune(member: Member) -> Member:
        if member.is_document:
            return member
        if not (found := images.find(member.sha256, member.name)):
            return Member(*member[:3])
        # A current output may be a link into another home, whose files an index cannot name.
        return found if str(found.tar).startswith(f"{home}/") else member

    def update_indexes() -> None:
        for index in read_indexes(own):
            update_index(index, list(map(prune, index.members)))

    try:
        update_indexes()
    except DiskFullError:
        # The usual order needs room for an index. Until it is updated, it names a missing file.
        used = {prune(one).tar for index in read_indexes(own) for one in index.members}
        used |= References(home, {locate_output(one) for one in own}).users.keys()
        tars = {tar for index in read_indexes(own) for tar in index.tars if tar.startswith(f"{home}/")}
        delete_files(sorted(tars - used))
        update_indexes()
    references = References(home)
    delete_files([one for one in own if one not in references.users])
    move_tars(home, [one for one in own if one in references.users], references)


def remove_documents(home: str, keys: Collection[str]) -> None:
    """Remove the documents with some hex sample ids from all indexes, but not yet from the tars."""

    def select_others(index: TarIndex) -> list[Member]:
        return [one for one in index.members if one.name.partition(".")[0] not in keys]

    indexes = read_indexes(list_indexed_tars(storage.join(home, "curated")))
    if tars := [one.uri for one in indexes if len(select_others(one)) < len(one.members)]:
        # A tar must move while its index still lists all of its members. The output's other tars move too,
        # because a plain reader would take them for the whole output.
        share_outputs(home, {locate_output(one) for one in tars})
        for index in read_indexes(tars):
            update_index(index, select_others(index))


def _rewrite_tars(
    home: str, tars: Sequence[str], references: References, select: Callable[[str], list[Member] | None]
) -> None:
    """Rewrite tars in `shared-images/` with the members that `select` returns. None leaves a tar as it is."""

    def rewrite(uri: str) -> Sequence[Member] | None:
        if (kept := select(uri)) is None:
            return None
        folder = uri.rpartition("/")[0]
        # An interrupted attempt may have written the new tar, and the disk may have no room for it twice.
        planned = plan_image_tar(folder, kept)
        if planned.uri != uri and is_intact(planned.uri, planned.tars.get(planned.uri)):
            return planned.members
        data = storage.read_bytes(uri)
        found = ((one, data[one.offset : one.offset + one.size]) for one in kept)
        intact = [(one.name, part) for one, part in found if Member.of(one.name, part).sha256 == one.sha256]
        return store_images(folder, intact)

    replaced = replace_tars(home, tars, references, rewrite)
    delete_files([one for one in list_image_files(home) if with_suffix(one, ".tar") in replaced])


def _read_current_images(folders: Collection[str]) -> KnownImages:
    indexed = index_outputs(folders)
    listed = {
        storage.join(folder, path)
        for folder in folders
        if (manifest := find_manifest(folder))
        for path in manifest.paths(".tar")
    }
    if damaged := listed.difference(indexed):
        fix = "Remove its output's folder and run `nextscale run`, before you prune"
        raise UserError("a tar of the current data is missing or damaged", min(damaged), fix)
    return KnownImages(read_indexes(indexed))
