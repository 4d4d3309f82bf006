"""This module finds out from the outputs' indexes which tars and images of a home are in use."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from itertools import compress

from nextscale.assets.home.images.checksum_set import ChecksumSet
from nextscale.assets.home.images.renaming import read_renamed
from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.common.formats.known_images import read_indexes
from nextscale.jobs.common.formats.tar_index import (
    IMAGES,
    INDEX,
    Member,
    index_files,
    lay_out,
    measure_member,
    unpack_files,
    with_suffix,
)

_IMAGE_FILE = re.compile(rf"{IMAGES}/[^/]+/[0-9a-f]{{32}}\.(tar|index|damaged)")

MIN_USED = 0.5
"""The fraction of a tar's bytes that must be in use for `clean` to leave the tar as it is."""


def list_indexed_tars(folder: str) -> list[str]:
    """Return the URI of every whole or shared tar below a folder that has an index."""
    return [with_suffix(one.uri, ".tar") for one in storage.list_files(folder) if one.uri.endswith(INDEX)]


def locate_output(uri: str) -> str:
    """Return the output folder of a file in its `data` folder."""
    return uri.rsplit("/", 2)[0]


def read_layout(uri: str) -> list[Member]:
    """Return the members of an existing tar file, with their offsets in that file."""
    index = next(read_indexes([uri], skip_damaged=True), None)
    return lay_out((index or index_files(uri, unpack_files(storage.read_bytes(uri)))).members, uri)


class References:
    """The tars and members that a home's outputs refer to, whether the outputs are finished or not.

    Raises:
        UserError: an index is damaged or behind a broken link, so the tars in use are unknown.
    """

    def __init__(self, home: str, without: Collection[str] = ()) -> None:
        """Read the indexes of all outputs except the folders `without`."""
        for area in ("curated", IMAGES):
            _require_reachable(storage.join(home, area))
        self.users = defaultdict[str, list[str]](list)
        """The tars whose indexes refer to each file, by the file's URI."""
        self.shared_bytes = 0
        """The size of the images that outputs refer to, instead of having them in their own tars."""
        tars = [
            one
            for one in list_indexed_tars(storage.join(home, "curated"))
            if locate_output(one) not in without
        ]
        self._checksums = ChecksumSet()
        for index in read_indexes(tars):
            for tar in index.tars:
                self.users[tar].append(index.uri)
            self.shared_bytes += sum(one.size for one in index.members if one.tar not in (None, index.uri))
            self._checksums.add([one for one in index.members if not one.is_pruned])
        # A renamed tar is in use under its new name, although the indexes do not say so yet.
        for old, new in read_renamed(home).items():
            if old in self.users:
                self.users[new] += self.users[old]

    def select_used(self, members: Sequence[Member]) -> list[Member]:
        """Return the members whose checksum is in any index, wherever that index points.

        The result therefore stays the same while the indexes are being changed, and after a kill.
        """
        return list(compress(members, self._checksums.contains(members)))

    def plan_rewrite(self, uri: str, min_used: float) -> list[Member] | None:
        """Return the members to keep in a rewrite, or None if at least `min_used` of the tar is in use."""
        if uri not in self.users:
            return []
        used = self.select_used(members := read_layout(uri))
        return used if measure_members(used) < min_used * measure_members(members) else None


def _require_reachable(folder: str) -> None:
    """Refuse a folder with a broken link, behind which an unmounted disk may have outputs that use images."""
    if storage.is_remote(folder):
        return
    for path in (folder, *storage.list_everything(folder)[1]):
        if os.path.islink(path) and not os.path.exists(path):
            raise UserError(
                "the link is broken, so the images in use are unknown", path, "Mount its target, or delete it"
            )


def measure_members(members: Iterable[Member]) -> int:
    """Return the number of bytes that members occupy in a tar."""
    return sum(measure_member(one.size) for one in members)


def list_image_files(home: str) -> dict[str, int]:
    """Return the size of every file below `shared-images/` that nextscale has named, by its URI."""
    files = storage.list_files(storage.join(home, IMAGES))
    return {one.uri: one.bytes for one in files if _IMAGE_FILE.fullmatch(one.uri.removeprefix(f"{home}/"))}
