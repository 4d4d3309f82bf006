"""This module moves, rewrites and deletes the tars that outputs share.

Every function writes the new file, then points the indexes at it, and only then deletes the old file. It can
therefore be killed at any point, and repeated. The caller must hold `lock_images`.
"""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from pathlib import Path

from nextscale.assets.home.images.references import (
    References,
    list_image_files,
    list_indexed_tars,
    locate_output,
    read_layout,
)
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.formats.known_images import KnownImages, add_index, read_indexes
from nextscale.jobs.common.formats.tar_index import (
    DAMAGED,
    IMAGES,
    Member,
    TarIndex,
    find_home,
    locate_image_folder,
    mark_damaged,
    with_suffix,
)
from nextscale.jobs.common.formats.tar_writer import plan_image_tar, store_images

SUMMARY = "data/stored-in.json"
"""An output's cache of the sizes of the files that its indexes name. It is deleted before they change."""

_LOCK = "moving-images"
_TARS_PER_BATCH = 32
"""The number of tars that exist twice at a time, which bounds the free space that is needed."""


@contextmanager
def lock_images(home: str, on_wait: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Hold the lock under which tars move. On a full disk, `clean` must work without it."""
    with ExitStack() as stack:
        try:
            stack.enter_context(in_turn(Path(dagster_home(home), _LOCK), on_wait))
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
        yield


def wait_for_images(home: str, log: Callable[[str], None]) -> None:
    """Wait until no other process is moving the home's tars."""
    if Path(dagster_home(home), _LOCK).exists():
        with lock_images(home, lambda: log("the home is being cleaned; waiting for that to finish")):
            pass


def release_outputs(home: str, folders: Collection[str]) -> None:
    """Move the tars that other outputs use out of some output folders, which can then be deleted."""
    curated = {one for one in folders if one.startswith(f"{home}/curated/")}
    if any(file.uri.endswith(".tar") for one in curated for file in storage.list_files(one)):
        references = References(home, curated)
        _move_tars([one for one in references.users if locate_output(one) in curated], references)


def compact_images(home: str, min_used: float) -> None:
    """Delete the unused tars in `shared-images/`. Rewrite a tar if it is damaged or used below `min_used`."""
    storage.clear_unfinished(storage.join(home, IMAGES))
    if not (files := list_image_files(home)):
        return
    references = References(home)
    _delete([one for one in files if with_suffix(one, ".tar") not in references.users])

    def rewrite(uri: str) -> Sequence[Member] | None:
        used = references.plan_rewrite(uri, math.inf if with_suffix(uri, DAMAGED) in files else min_used)
        if used is None:
            return None
        data = storage.read_bytes(uri)
        found = ((one, data[one.offset : one.offset + one.size]) for one in used)
        intact = [(one.name, part) for one, part in found if Member.of(one.name, part).sha256 == one.sha256]
        return store_images(uri.rpartition("/")[0], intact)

    replaced = _replace_tars([one for one in files if one in references.users], references, rewrite)
    _delete([one for one in files if with_suffix(one, ".tar") in replaced])


def prune_images(home: str, stale: Collection[str], current: Collection[str]) -> None:
    """Point the `stale` outputs at the images of the `current` outputs, and prune their other images.

    Raises:
        UserError: a current tar is missing or damaged, so a stale output may have the only copy of an image.
    """
    own = _index_all(one for one in stale if find_home(f"{one}/data/") == home)
    images = _read_current_images(current) if own else KnownImages()

    def prune(member: Member) -> Member:
        if member.is_document:
            return member
        if not (found := images.find(member.sha256, member.name)):
            return Member(*member[:3])
        # A current output may be a link into another home, whose files an index cannot name.
        return found if str(found.tar).startswith(f"{home}/") else member

    for index in read_indexes(own):
        update_index(index, list(map(prune, index.members)))
    references = References(home)
    _delete([one for one in own if one not in references.users])
    _move_tars([one for one in own if one in references.users], references)


def release_unindexed_tars(home: str) -> None:
    """Move the tars that are in use, but whose own index was deleted, to `shared-images/`."""
    references, curated = References(home), storage.join(home, "curated")
    used = {one for one in references.users if one.startswith(f"{curated}/")}
    _move_tars(used.difference(list_indexed_tars(curated)), references)


def remove_documents(home: str, keys: Collection[str]) -> None:
    """Remove the documents with some hex sample ids from all indexes, but not yet from the tars."""

    def select_others(index: TarIndex) -> list[Member]:
        return [one for one in index.members if one.name.partition(".")[0] not in keys]

    indexes = read_indexes(list_indexed_tars(storage.join(home, "curated")))
    if tars := [one.uri for one in indexes if len(select_others(one)) < len(one.members)]:
        # A tar must move while its index still lists all of its members.
        _move_tars(tars, References(home))
        for index in read_indexes(tars):
            update_index(index, select_others(index))


def update_index(index: TarIndex, members: Sequence[Member]) -> None:
    """Store an output's index with other members, unless they are the same."""
    if members != index.members:
        storage.remove(storage.join(locate_output(index.uri), SUMMARY))
        replace(index, members=members).publish()


def _read_current_images(folders: Collection[str]) -> KnownImages:
    indexed = _index_all(folders)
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


def _index_all(folders: Iterable[str]) -> list[str]:
    """Give every tar of some outputs an index, and return the tars that have one."""
    tars = []
    for folder in sorted(folders):
        manifest, indexed = find_manifest(folder), set(list_indexed_tars(folder))
        for file in manifest.files if manifest else ():
            if (uri := storage.join(folder, file.path)).endswith(".tar") and uri not in indexed:
                storage.remove(storage.join(folder, SUMMARY))
                add_index(uri, file)
        tars += list_indexed_tars(folder)
    return tars


def _move_tars(tars: Iterable[str], references: References) -> None:
    """Move whole tars from their outputs to `shared-images/`, without reading them."""

    def move(uri: str) -> Sequence[Member] | None:
        if not storage.exists(uri):
            return None
        index = plan_image_tar(locate_image_folder(uri), read_layout(uri))
        index.publish()
        # An equal tar of another output may be there already, and a damaged copy must not replace it.
        if not _is_intact(index.uri, size := index.tars.get(index.uri)):
            storage.copy(uri, index.uri)
            if _is_intact(uri, size):
                storage.remove(with_suffix(index.uri, DAMAGED))
            else:
                mark_damaged(index.uri)
        return index.members

    _replace_tars(sorted(tars), references, move)


def _is_intact(uri: str, size: int | None) -> bool:
    return (
        storage.exists(uri)
        and storage.file_info(uri).bytes == size
        and not storage.exists(with_suffix(uri, DAMAGED))
    )


def _replace_tars(
    tars: Sequence[str], references: References, write: Callable[[str], Sequence[Member] | None]
) -> set[str]:
    """Replace each tar by the members that `write` stores for it, if any, and return the deleted tars."""
    deleted, written = set[str](), set[str | None]()
    for start in range(0, len(tars), _TARS_PER_BATCH):
        moved = {
            uri: {one.sha256: one for one in members}
            for uri in tars[start : start + _TARS_PER_BATCH]
            if uri not in written and (members := write(uri)) is not None
        }
        written |= {one.tar for members in moved.values() for one in members.values()}
        for index in read_indexes(sorted({user for uri in moved for user in references.users.get(uri, ())})):
            update_index(
                index,
                [one.stored_as(moved.get(one.tar or "", {}).get(one.sha256, one)) for one in index.members],
            )
        _delete(old := sorted(moved.keys() - written))
        deleted.update(old)
    return deleted - written


def _delete(uris: Sequence[str]) -> None:
    if uris and not storage.is_remote(uris[0]):
        os.sync()  # After a power cut, a deletion must not have outlived the changes of the indexes.
    for uri in uris:
        storage.remove(uri)
