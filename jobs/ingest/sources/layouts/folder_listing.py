"""Recognise the layout of a folder: which files are its records, and where each gets its caption."""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.layouts.caption_files import named_after
from nextscale.jobs.ingest.sources.layouts.groups import Group, folder_of, groups_of
from nextscale.jobs.ingest.sources.layouts.kohya import folder_caption
from nextscale.jobs.ingest.sources.layouts.list_rows import may_be_list
from nextscale.jobs.ingest.sources.layouts.lists import Lists
from nextscale.jobs.ingest.sources.layouts.paths import Tree
from nextscale.jobs.ingest.sources.layouts.zip_folders import with_members
from nextscale.jobs.ingest.sources.listings.entries import facts_of, with_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import VIDEOS, split
from nextscale.jobs.ingest.sources.settings import FolderSource


def recognise(
    source: FolderSource, files: Sequence[FileInfo], kind: frozenset[str], listing: Listing
) -> list[Group]:
    """Group a folder's files into records with their captions, and return the non-empty groups in order.

    Notes, companion files and ignored files are added to `listing`.

    Raises:
        UserError: a list or zip file is unusable; see `Lists.read` and `with_members`.
    """
    root = storage.absolute(source.uri).rstrip("/")
    files, unopened = with_members(files, kind, listing)
    groups = list(groups_of(files, kind))
    media: list[FileInfo] = []
    others: list[FileInfo] = []
    for group in groups:
        # Files with unknown extensions count as images, but `train.csv.gz` may turn out to be a list.
        own = [
            file
            for file in group.media
            if group.endings <= kind
            or not (file.uri in unopened or may_be_list(file) or split(file.uri)[1] in VIDEOS)
        ]
        media += own
        if own:
            others += (file for file in group.others if split(file.uri)[1] != "json")
        else:
            others += group.others + group.captions + group.media
    captioned = {file.uri for group in groups for file in group.media if group.caption_of(file)}
    lists = Lists(source, kind, Tree(root, media), captioned)
    lists.read(others, listing, has_sidecars=any(group.sidecars for group in groups))
    lists.read_columns(others, listing)
    listing.companions |= {
        archive
        for archive, inside in unopened.items()
        if any(one.uri in listing.companions for one in inside)
    }
    auxiliary = lists.auxiliary - captioned
    listing.ignored |= dict.fromkeys(sorted(auxiliary), "named in another column of a list")
    left_out = listing.companions | auxiliary
    folder_captions: set[str] = set()
    for group in groups:
        group.media = [lists.described(file) for file in group.media if file.uri not in left_out]
        if group.endings <= kind:
            folder_captions |= _add_folder_caption(group, root)
        _hash_versions(group)
        group.media = list(map(lists.with_columns, group.media))
        _account(group, listing)
    if folder_captions:
        listing.notes.append(
            f"the name of a folder is the caption of files without one: {min(folder_captions)}"
        )
    return [group for group in groups if group.media] + [Group([row], [], []) for row in lists.lost]


def _add_folder_caption(group: Group, root: str) -> set[str]:
    """Give a group's uncaptioned files the caption in their kohya folder's name, if there is one.

    Return a set that holds this caption if it was used, and is empty otherwise.
    """
    caption = folder_caption(folder_of(group.media[0]), root) if group.media else None
    given = set()
    for number, file in enumerate(group.media):
        if (
            caption
            and not group.caption_of(file)
            and not facts_of(file).keys() & {"caption", "caption_problem"}
        ):
            group.media[number] = with_facts(file, caption=caption)
            given.add(caption)
    return given


def _hash_versions(group: Group) -> None:
    """Hash the versions of HEIF files and of namesakes with their own captions, as stored listings do."""
    has_own_captions = len(group.endings) > 1 and any(named_after(one.uri) for one in group.captions)
    if has_own_captions or group.endings & {"heic", "heif"}:
        group.media = [with_facts(file) for file in group.media]


def _account(group: Group, listing: Listing) -> None:
    """Mark the unused files among a group of files with the same stem as ignored in the listing.

    Each gets a reason, such as being a caption without an image, unless it already has one.
    """
    for file in group.media:
        listing.ignored.pop(file.uri, None)
    for file in group.others if group.media else group.captions:
        if file.uri not in listing.companions and file not in group.sidecars:
            why = (
                "has the same name as a file that is read"
                if group.media
                else "a caption without a file of the same name"
            )
            listing.ignored.setdefault(file.uri, why)
