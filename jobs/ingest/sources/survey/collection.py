"""Decide whether a folder holds datasets of several families, or one dataset that merely has subfolders."""

from __future__ import annotations

import os
import posixpath
from collections.abc import Sequence
from dataclasses import dataclass

from nextscale.infra.errors import UserError
from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.selection.split_names import is_split
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, FileType, file_type
from nextscale.jobs.ingest.sources.survey.folder_roles import is_credits, names_medium
from nextscale.jobs.ingest.sources.survey.members import (
    Member,
    Subfolders,
    recognise_members,
    sample_member,
    split_tree,
)
from nextscale.jobs.ingest.sources.survey.page_folders import find_pages, is_part_of_site
from nextscale.jobs.ingest.sources.survey.preview import Preview
from nextscale.jobs.ingest.sources.survey.proposal import Proposal
from nextscale.jobs.ingest.sources.survey.recognise import FEW, MAX_SUBFOLDERS
from nextscale.jobs.ingest.sources.survey.tree import Tree, list_tree

_MIXED = 0.2
"""The ratio of videos to images, or the reverse, from which a subfolder counts as an album of both."""
_MEDIA_FAMILIES = ("t2i", "subject", "video")


@dataclass(frozen=True)
class Collection:
    """A folder whose subfolders are datasets of at least two families."""

    folder: str
    members: list[tuple[Member, Preview]]
    """Each dataset with a sample of its records, in the order of the families."""
    left_out: dict[str, str]
    """The reason for each other subfolder or file. A subfolder's name ends with a slash."""


def find_collection(proposal: Proposal, families: Sequence[str]) -> Collection | None:
    """Return the collection in the folder that a proposal has listed, or None if it holds a single dataset.

    Args:
        proposal: the result of `propose`.
        families: the families to include. A dataset of any other family is left out.
    """
    if proposal.is_file or "tars" in proposal.settings:
        return None
    collection = _collect(proposal.folder, *split_tree(proposal.folder, proposal.tree), {}, families)
    return None if collection and _is_one_site(proposal, collection) else collection


def _is_one_site(proposal: Proposal, collection: Collection) -> bool:
    """Return whether the supposed datasets in a folder of pages are only its chapters and its assets."""
    found = find_pages(proposal.folder, proposal.tree.files) if proposal.settings["kind"] == "pages" else None
    return found is not None and all(
        is_part_of_site(one.name, one.proposal.tree.files, found) for one, _ in collection.members
    )


def find_readable_collection(uri: str, families: Sequence[str]) -> Collection | None:
    """Return the collection in a local folder like `find_collection`, even if a subfolder is unreadable."""
    folder = storage.absolute(uri)
    trees, denied = dict[str, Tree](), dict[str, str]()
    loose: list[FileInfo] = []
    try:
        names = sorted(name for name in os.listdir(folder) if not storage.is_leftover(name))
    except OSError:
        return None
    for name in names:
        path = f"{folder}/{name}"
        try:
            if os.path.isfile(path):
                loose.append(storage.file_info(path))
            elif os.path.isdir(path) and (tree := list_tree(path)).files:
                trees[name] = tree
        except UserError as error:
            denied[f"{name}/"] = f"{error.what} ({error.where})"
    return _collect(folder, trees, loose, denied, families) if denied else None


def _collect(
    folder: str,
    trees: dict[str, Tree],
    loose: list[FileInfo],
    denied: dict[str, str],
    families: Sequence[str],
) -> Collection | None:
    trees = {name: tree for name, tree in trees.items() if not name.startswith(".")}
    if not 2 <= len(trees) <= MAX_SUBFOLDERS:
        return None
    found = recognise_members(folder, trees, loose)
    # Decide from the names first, because sampling every class of a single dataset would be slow.
    if not _are_separate(found.members, loose):
        return None
    members = _sample_members(found, families)
    has_own_text = any(one.family not in _MEDIA_FAMILIES and seen.captioned for one, seen in members)
    if not _are_separate([one for one, _ in members], loose) or (found.has_index and not has_own_text):
        return None
    files = {posixpath.basename(file.uri): _explain_loose_file(file) for file in loose}
    # A link to a file is listed as a folder too.
    empty = {f"{name}/": "no files to read" for name in _list_visible_folders(folder) - {*trees, *files}}
    members.sort(key=lambda pair: list(SOURCE_SPECS).index(pair[0].family))
    left_out = dict(sorted((empty | denied | found.left_out).items())) | files
    # The source of edits in two subfolders is the whole folder, so it may use other files too.
    for uri in (uri for one, _ in members if one.proposal.folder == folder for uri in one.listed.used):
        name, slash, _ = uri.removeprefix(f"{folder}/").partition("/")
        left_out.pop(name + slash, None)
    return Collection(folder, members, left_out)


def _sample_members(found: Subfolders, families: Sequence[str]) -> list[tuple[Member, Preview]]:
    """Return the usable members with their samples, and record the others in `found`."""
    members = []
    for member in found.members:
        try:
            if member.family not in families:
                raise UserError(f"the recipe does not take the family {member.family}")
            members.append((member, sample_member(member)))
        except UserError as error:
            found.left_out[f"{member.name}/"] = error.what
            has_media = any(file_type(file.uri) in MEDIA for file in member.proposal.tree.files)
            found.has_index |= member.found.contents.names_files and not has_media
    return members


def _are_separate(members: Sequence[Member], loose: Sequence[FileInfo]) -> bool:
    """Return whether subfolders are datasets of several families, rather than the parts of one dataset."""
    if all(is_split(one.name) for one in members):
        return False
    media = sum(file_type(file.uri) in MEDIA for file in loose)
    if media > max(FEW, sum(len(one.found.files) for one in members)):
        return False
    clear = [one for one in members if not _is_mixed_album(one)]
    families = {one.family for one in clear}
    if families == {"t2i", "subject"} and all(one.role for one in clear):
        return _differ_clearly(clear)
    return len(families) > 1


def _is_mixed_album(member: Member) -> bool:
    """Return whether a subfolder holds both images and videos, as the folder of a year or a trip does."""
    others = [len(find.files) for find in member.proposal.others if find.type in MEDIA]
    is_mixed = member.found.type in MEDIA and sum(others) >= _MIXED * len(member.found.files)
    return is_mixed and member.family in _MEDIA_FAMILIES and not names_medium(member.name)


def _differ_clearly(members: Sequence[Member]) -> bool:
    """Return whether folders of images are photos and subjects, rather than large and small classes."""
    roles = [one.role for one in members if one.role]
    if any(role.family == "subject" and role.is_named for role in roles):
        return True
    has_split = any(is_split(one.name) for one in members)
    if has_split or len(members) > 2 or not all(role.is_clear for role in roles):
        return False
    first, second = (set(split_tree(one.proposal.folder, one.proposal.tree)[0]) for one in members)
    return first.isdisjoint(second)


def _list_visible_folders(folder: str) -> set[str]:
    return {name for name in storage.list_folders(folder) if name[0] != "." and not storage.is_leftover(name)}


def _explain_loose_file(file: FileInfo) -> str:
    is_data = file_type(file.uri) not in (FileType.DOCUMENT, FileType.OTHER) and not is_credits(
        posixpath.basename(file.uri)
    )
    return "not in a subfolder; move data into one" if is_data else "not data"
