"""This module moves whole tars from their outputs to `shared-images/`, and points the indexes at them.

Every function writes the new file, then points the indexes at it, and only then deletes the old file. It can
therefore be killed at any point, and repeated. The caller must hold `lock_images`.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from itertools import chain
from pathlib import Path

from nextscale.assets.home.images import renaming
from nextscale.assets.home.images.contents import list_sizes
from nextscale.assets.home.images.references import References, list_indexed_tars, locate_output, read_layout
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import DiskFullError, is_disk_full
from nextscale.infra.outputs.manifest import MANIFEST, find_manifest
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.common.formats.known_images import add_index, read_indexes
from nextscale.jobs.common.formats.tar_index import (
    DAMAGED,
    INDEX,
    PURGED,
    Member,
    TarIndex,
    find_home,
    is_intact,
    locate_image_folder,
    mark_damaged,
    with_suffix,
)
from nextscale.jobs.common.formats.tar_writer import plan_image_tar

SUMMARY = "data/stored-in.json"
"""An output's cache of the sizes of the files that its indexes name. It is deleted before they change."""

_LOCK = "moving-images"
_TARS_PER_BATCH = 32
"""The largest number of tars that exist twice at a time. A batch ends earlier if the disk is full."""


@contextmanager
def lock_images(home: str, on_wait: Callable[[], None] = lambda: None) -> Iterator[None]:
    """Hold the lock under which tars move, and first complete any interrupted renaming.

    On a full disk, `clean` must work without the lock.
    """
    with ExitStack() as stack:
        try:
            stack.enter_context(in_turn(Path(dagster_home(home), _LOCK), on_wait))
        except (OSError, DiskFullError) as error:
            if not is_disk_full(error):
                raise
        with suppress(DiskFullError):  # `clean` makes room, and then tries again.
            _complete_renaming(home)
        yield


def wait_for_images(home: str, log: Callable[[str], None]) -> None:
    """Wait until no other process is moving the home's tars, and all indexes are valid."""
    if Path(dagster_home(home), _LOCK).exists() or renaming.read_renamed(home):
        with lock_images(home, lambda: log("the home is being cleaned; waiting for that to finish")):
            pass


def release_outputs(home: str, folders: Collection[str], *, keep_unused: bool = False) -> None:
    """Move the tars that other outputs use out of some output folders, which can then be deleted.

    With `keep_unused`, their other tars move too, so that deleting the folders loses no image.
    """
    _complete_renaming(home)
    curated = {one for one in folders if one.startswith(f"{home}/curated/")}
    if tars := [uri for uri in list_sizes(*curated) if uri.endswith(".tar")]:
        references = References(home, curated)
        own = [one for one in tars if keep_unused and find_home(one) == home]
        move_tars(home, {*own, *references.users.keys() & tars}, references)


def release_unindexed_tars(home: str) -> None:
    """Move the tars that are in use, but whose own index was deleted, to `shared-images/`."""
    references, curated = References(home), storage.join(home, "curated")
    used = {one for one in references.users if one.startswith(f"{curated}/")}
    move_tars(home, used.difference(list_indexed_tars(curated)), references)


def share_outputs(home: str, folders: Collection[str]) -> None:
    """Leave no plain tar in some finished outputs. Their documents stay readable through their indexes.

    A tar that cannot get an index is left in place.
    """
    if tars := [one for one in index_outputs(folders) if storage.exists(one)]:
        move_tars(home, tars, References(home))


def find_partly_shared(home: str) -> list[str]:
    """Return the finished outputs of a home in which `data/*.tar` matches only some of the tars."""
    files, by_output = list_sizes(storage.join(home, "curated")), defaultdict[str, list[str]](list)
    for uri in files:
        by_output[locate_output(uri)].append(uri)

    def is_partly_shared(uris: Sequence[str]) -> bool:
        if not any(uri.endswith(".tar") and find_home(uri) == home for uri in uris):
            return False
        indexed = (with_suffix(uri, ".tar") for uri in uris if uri.endswith(INDEX))
        absent = read_indexes([one for one in indexed if one not in files], skip_damaged=True)
        # A tar whose index points at the missing file itself is lost, and a run restores it in place.
        return any(uri.endswith(PURGED) for uri in uris) or any(one.uri not in one.tars for one in absent)

    finished = (folder for folder in by_output if f"{folder}/{MANIFEST}" in files)
    return [folder for folder in finished if is_partly_shared(by_output[folder])]


def index_outputs(folders: Iterable[str]) -> list[str]:
    """Give every intact tar of some finished outputs an index, and return the tars that have one."""
    tars = []
    for folder in sorted(folders):
        manifest, indexed = find_manifest(folder), set(list_indexed_tars(folder))
        for file in manifest.files if manifest else ():
            if (uri := storage.join(folder, file.path)).endswith(".tar") and uri not in indexed:
                storage.remove(storage.join(folder, SUMMARY))
                add_index(uri, file)
        tars += list_indexed_tars(folder)
    return tars


def update_index(index: TarIndex, members: Sequence[Member]) -> None:
    """Store an output's index with other members, unless they are the same."""
    if members != index.members:
        storage.remove(storage.join(locate_output(index.uri), SUMMARY))
        replace(index, members=members).publish()


def move_tars(home: str, tars: Iterable[str], references: References) -> None:
    """Move whole tars from their outputs to `shared-images/`.

    A disk needs room only for the indexes. A tar is read only if it has no index.
    """

    def move(uri: str) -> Sequence[Member] | None:
        if not storage.exists(uri):
            return None
        index = plan_image_tar(locate_image_folder(uri), read_layout(uri))
        index.publish()
        # An equal tar of another output may be there already, and a damaged copy must not replace it.
        if not is_intact(index.uri, size := index.tars.get(index.uri)):
            if not (was_intact := is_intact(uri, size)):
                mark_damaged(index.uri)
            if find_home(uri) == home and renaming.must_rename(uri, index.uri):
                renaming.rename_tar(home, uri, index.uri)
            else:
                storage.copy(uri, index.uri)
            if was_intact:
                storage.remove(with_suffix(index.uri, DAMAGED))
        return index.members

    replace_tars(home, sorted(tars), references, move)


def replace_tars(
    home: str, tars: Sequence[str], references: References, write: Callable[[str], Sequence[Member] | None]
) -> set[str]:
    """Replace each tar by the members that `write` stores for it, if any, and return the deleted tars.

    Raises:
        DiskFullError: the disk has no room for some tar, even alone. All other tars have been replaced.
    """
    _complete_renaming(home)
    deleted, written, moved = set[str](), set[str | None](), dict[str, Sequence[Member]]()
    failure = None

    def add_to_batch(uri: str) -> None:
        if uri not in written and (members := write(uri)) is not None:
            moved[uri] = members

    def finish_batch() -> None:
        written.update(one.tar for members in moved.values() for one in members)
        _redirect_users(home, moved, references)
        delete_files(old := sorted(one for one in moved if one not in written))
        deleted.update(old)
        moved.clear()

    for uri in tars:
        try:
            add_to_batch(uri)
        except DiskFullError:
            finish_batch()
            try:
                add_to_batch(uri)
            except DiskFullError as error:
                failure = error
        if len(moved) == _TARS_PER_BATCH:
            finish_batch()
    finish_batch()
    if failure:
        raise failure
    return deleted - written


def delete_files(uris: Sequence[str]) -> None:
    """Delete tars or their indexes, once all earlier writes have reached the disk."""
    if uris and not storage.is_remote(uris[0]):
        os.sync()  # After a power cut, a deletion must not have outlived the changes of the indexes.
    for uri in uris:
        storage.remove(uri)


def _redirect_users(home: str, moved: Mapping[str, Sequence[Member]], references: References) -> None:
    """Point every index that refers to one of the old tars at the members that have replaced it."""
    if not moved:
        return
    found = {uri: {one.sha256: one for one in members} for uri, members in moved.items()}
    users = {user for uri in moved for user in references.users.get(uri, ())}
    # An output that is about to be deleted is no user, but it must stay readable if the deletion never comes.
    owners = sorted({uri for uri in moved if uri.startswith(f"{home}/curated/")} - users)
    for index in chain(read_indexes(sorted(users)), read_indexes(owners, skip_damaged=True)):
        members = [one.stored_as(found.get(one.tar or "", {}).get(one.sha256, one)) for one in index.members]
        update_index(index, members)
    renaming.clear_renamed(home)


def _complete_renaming(home: str) -> None:
    """Point the indexes at the tars that were renamed before a kill, or before the disk ran full."""
    if renamed := renaming.read_renamed(home):
        done = {old: new for old, new in renamed.items() if not storage.exists(old) and storage.exists(new)}
        _redirect_users(home, {old: read_layout(new) for old, new in done.items()}, References(home))
        renaming.clear_renamed(home)
