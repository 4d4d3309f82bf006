"""Classify every file below a source as read, a companion or ignored, and find unused files that are data."""

from __future__ import annotations

from collections.abc import Container, Iterator

from nextscale.infra.files.storage import FileInfo
from nextscale.infra.files.walk import BROKEN_LINK
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.ingest.sources.survey.inventory import InventoryEntry
from nextscale.jobs.ingest.sources.survey.recognise import FEW
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.survey.tree import Tree

_NO_DATA = (FileType.DOCUMENT, FileType.OTHER)


class Uses:
    """A classification of each file below a source's folder, according to the reader's listing.

    A file is *read* if a shard holds it, a *companion* if it is used in another way, and otherwise *ignored*.
    Files are identified by location.

    Attributes:
        read: the files that a shard holds, whole or in part.
        companions: the files that are used although no shard holds them.
    """

    def __init__(self, setting: Setting, tree: Tree, listing: Listing) -> None:
        self._setting, self._tree, self._listing = setting, tree, listing
        known = {file.uri for file in tree.files}
        held = {file.uri for shard in listing for file in shard.files}
        holders = {_holder(uri, known) for uri in held - known}
        # A list stays a companion, even though a shard holds its rows that lead to no file.
        lists = {uri for uri in holders & listing.companions if file_type(uri) is not FileType.ZIP}
        self._held = held | (holders - lists)
        self.read = [file for file in tree.files if file.uri in self._held]
        self.companions = [file for file in tree.files if file.uri in listing.companions]
        self._ignored = [f for f in tree.files if f.uri not in self._held and f.uri not in listing.companions]
        names = {split(file.uri)[0] for file in self._ignored}
        self._shared = {name for file in self.read if names and (name := split(file.uri)[0]) in names}

    def entries(self) -> Iterator[InventoryEntry]:
        """Yield an inventory entry for each file in the tree, and for each path that the tree left out."""
        for file in self._tree.files:
            if file.uri in self._held:
                yield InventoryEntry(file.uri, "read")
            elif file.uri in self._listing.companions:
                yield InventoryEntry(file.uri, "companion")
            else:
                yield InventoryEntry(file.uri, "ignored", self._reason(file.uri))
        yield from (InventoryEntry(uri, "ignored", reason) for uri, reason in self._tree.left_out.items())

    def list_used(self) -> frozenset[str]:
        """Return the locations of the files that give records or describe them.

        A folder source also holds files of other types, but only to reject them. These files are not used.
        """
        is_folder = self._setting.kind == "folder"
        foreign = {file.uri for file in self._list_foreign()}
        # A zip file that is read in place is a companion.
        foreign |= {file.uri for file in self.read if is_folder and file_type(file.uri) is FileType.ZIP}
        return frozenset(file.uri for file in self.read if file.uri not in foreign) | self._listing.companions

    def unused_data(self) -> list[FileInfo]:
        """Return the files that look like data but are not used.

        These are ignored files, and files of another type that a folder source can only reject. A file that
        shares its stem with a file that is read is assumed to describe that file, and is not returned. Nor
        are the tables that img2dataset and video2dataset name after each folder, or the few images that
        illustrate the card of a dataset in tables.
        """
        unselected = self._listing.unselected
        alone = [f for f in self._ignored if f.uri not in unselected and split(f.uri)[0] not in self._shared]
        if unselected and self._setting.has_lists:  # The tables that are left out may name these images.
            alone = [file for file in alone if file_type(file.uri) not in MEDIA]
        records = self.read if self._setting.kind == "folder" else []
        folders = {file.uri.rpartition("/")[0] for file in records}
        described = {f"{folder}.parquet" for folder in folders}
        images = [file.uri for file in alone if file_type(file.uri) is FileType.IMAGE]
        if self._setting.kind == "table" and len(images) <= FEW:
            has_paths = any(file_type(file.uri) in MEDIA for file in self.read)
            described.update([] if has_paths else images)
        return self._list_foreign() + [
            one for one in alone if file_type(one.uri) not in _NO_DATA and one.uri not in described
        ]

    def missing_data(self) -> list[str]:
        """Return the broken links that are named like data, as from an incomplete download or git-annex."""
        broken = (uri for uri, reason in self._tree.left_out.items() if reason == BROKEN_LINK)
        return [uri for uri in broken if file_type(uri) not in _NO_DATA]

    def _list_foreign(self) -> list[FileInfo]:
        """Return the files that a folder source holds although their type shows that they are no records."""
        records = self.read if self._setting.kind == "folder" else []
        fitting = (self._setting.medium, FileType.TEXT, FileType.ZIP, *_NO_DATA)
        return [one for one in records if file_type(one.uri) not in fitting and split(one.uri)[1] != "json"]

    def _reason(self, uri: str) -> str:
        type_ = file_type(uri)
        if type_ is FileType.DOCUMENT and not (
            self._setting.kind == "pages" and uri in self._listing.ignored
        ):
            return "documentation, settings or code"
        if reason := self._listing.ignored.get(uri):
            return reason
        if split(uri)[0] in self._shared:
            return "has the same name as a file that is read"
        if self._setting.has_lists and type_ in MEDIA:
            return "no list names it"
        return f"not a file that kind {self._setting.kind} reads"


def _holder(uri: str, known: Container[str]) -> str:
    """Return the known file that contains a member or row, such as `a.zip` for `a.zip#b.jpg`, or ""."""
    while uri and uri not in known:
        uri = uri.rpartition("#")[0]
    return uri
