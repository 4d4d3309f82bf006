"""Decide which zip files in a folder are read in place, as if they were folders."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import refuse_pointers
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.layouts.list_rows import may_be_list
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, members, name_in_archive
from nextscale.jobs.ingest.sources.listings.entries import with_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import is_page, split


def with_members(
    files: Sequence[FileInfo], kind: frozenset[str], listing: Listing
) -> tuple[list[FileInfo], dict[str, list[FileInfo]]]:
    """Replace each zip file that contains images or videos of `kind` by its members.

    Other zip files stay in the result, and become records like any unknown file. So do zip files that lie
    beside their unpacked content. Lists inside a zip file without media are still added, because COCO's
    annotations come in a zip file of their own.

    Returns:
        The resulting files, and the members that were added for each zip file that was not replaced.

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
            _warn_about_pages(archive, inside, listing)
        else:
            unopened[archive.uri] = [file for file in packed if may_be_list(file)]
            found += [archive, *unopened[archive.uri]]
    if opened := len(archives) - len(unopened):
        listing.notes.append(f"zip files that are read in place: {opened:,}")
    return found, unopened


def _warn_about_pages(archive: FileInfo, inside: Sequence[FileInfo], listing: Listing) -> None:
    """Warn if a zip file holds pages besides a README, as the export of a wiki does."""
    names = (file.uri.replace("#", "/").rpartition("/")[2].lower() for file in inside if is_page(file.uri))
    if (count := sum(not name.startswith(("readme", "licen")) for name in names)) > 1:
        name = archive.uri.rpartition("/")[2]
        listing.add_warning(
            f"{count:,} pages in {name} are left out. Unpack it to read them with their images"
        )


def _content(archive: FileInfo, listing: Listing) -> list[FileInfo]:
    """Return the members of a zip file, without the junk files that tools and operating systems leave.

    If several members have the same name, the last is used, as it would be when unpacking.
    """
    inside = members(archive, listing.add_warning)
    named = {file.uri: file for file in inside}
    if repeated := len(inside) - len(named):
        name = archive.uri.rpartition("/")[2]
        listing.notes.append(f"{name}: {repeated:,} members are replaced by later ones of the same name")
    return [file for file in named.values() if not storage.is_leftover(name_in_archive(file) or "")]


def _is_unpacked(archive: FileInfo, member: FileInfo, sizes: Mapping[str, int]) -> bool:
    folders = archive.uri.rpartition("/")[0], archive.uri[: -len(".zip")]
    return any(sizes.get(f"{folder}/{name_in_archive(member)}") == member.bytes for folder in folders)
