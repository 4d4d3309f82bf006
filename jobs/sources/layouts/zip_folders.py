"""Decide which zip files of a folder are read as folders themselves."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from nextscale.infra import storage
from nextscale.infra.git_lfs import refuse_pointers
from nextscale.infra.storage import FileInfo
from nextscale.jobs.sources.entries import with_facts
from nextscale.jobs.sources.layouts.list_rows import may_be_list
from nextscale.jobs.sources.layouts.zips import DamagedZipError, members, name_in_archive
from nextscale.jobs.sources.listing import Listing
from nextscale.jobs.sources.names import split


def with_members(
    files: Sequence[FileInfo], kind: frozenset[str], listing: Listing
) -> tuple[list[FileInfo], dict[str, list[FileInfo]]]:
    """Replace the zip files that have images or videos of a kind by their members.

    Other zip files stay the records that any unknown file is; so do those that lie beside their unpacked
    content. Lists in the former are added, as COCO's annotations come in a zip of their own.

    Returns:
        The files, and for each zip file that stays, the members that were added.

    Raises:
        UserError: a zip file is a Git LFS pointer.
    """
    archives = {file.uri: file for file in files if file.uri.lower().endswith(".zip")}
    refuse_pointers(archives.values())
    found = [file for file in files if file.uri not in archives]
    sizes = {file.uri: file.bytes for file in found} if archives else {}
    unopened: dict[str, list[FileInfo]] = {}
    for archive in archives.values():
        try:
            inside = _content(archive, listing)
        except DamagedZipError as error:
            found.append(with_facts(archive, reason="damaged", detail=str(error)))
            unopened[archive.uri] = []
            continue
        packed = [file for file in inside if not _is_unpacked(archive, file, sizes)]
        if any(split(file.uri)[1] in kind for file in packed):
            found += inside
            listing.companions.add(archive.uri)
        else:
            unopened[archive.uri] = [file for file in packed if may_be_list(file)]
            found += [archive, *unopened[archive.uri]]
    if opened := len(archives) - len(unopened):
        listing.notes.append(f"zip files that are read in place: {opened:,}")
    return found, unopened


def _content(archive: FileInfo, listing: Listing) -> list[FileInfo]:
    """The members without leftovers. Of several with one name the last counts, as when they are unpacked."""
    inside = members(archive)
    named = {file.uri: file for file in inside}
    if repeated := len(inside) - len(named):
        name = archive.uri.rpartition("/")[2]
        listing.notes.append(f"{name}: {repeated:,} members are replaced by later ones of the same name")
    return [file for file in named.values() if not storage.is_leftover(name_in_archive(file) or "")]


def _is_unpacked(archive: FileInfo, member: FileInfo, sizes: Mapping[str, int]) -> bool:
    folders = archive.uri.rpartition("/")[0], archive.uri[: -len(".zip")]
    return any(sizes.get(f"{folder}/{name_in_archive(member)}") == member.bytes for folder in folders)
