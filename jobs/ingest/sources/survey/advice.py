"""Build the errors and warnings about data that a source does not read, with the settings that would.

Warnings are stored in the home, which can be moved, so they contain no absolute locations.
"""

from __future__ import annotations

import posixpath
from collections.abc import Sequence
from itertools import islice

from nextscale.infra.errors import UserError
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.settings import WebDatasetSource
from nextscale.jobs.ingest.sources.survey.contents import DOCUMENTS
from nextscale.jobs.ingest.sources.survey.file_types import TABLES, FileType, file_type
from nextscale.jobs.ingest.sources.survey.recognise import Find, recognise
from nextscale.jobs.ingest.sources.survey.setting import Setting, flow_yaml, set_option
from nextscale.jobs.ingest.sources.survey.tree import Tree, hub_snapshot
from nextscale.jobs.ingest.sources.survey.uses import Uses

_CONTAINERS = {
    "parquet": FileType.PARQUET,
    "jsonl": FileType.JSON,
    "webdataset": FileType.TAR,
    "llava_onevision": FileType.PARQUET,
}
"""The file type that each kind of source reads, for the kinds that take every file of that type.

These formats can hold any data, so the files may turn out to suit another kind of source.
"""

_NOTES, _NOTE_BYTES = 3, 1 << 20
"""The maximum number, and the size limit in bytes, of unread text and JSON files that cause no warning.

A few small files of unrecognised content are assumed to be notes, not data.
"""


def not_a_folder(setting: Setting, file: FileInfo) -> UserError:
    """Build the error for a source whose `uri` is a file instead of a folder, with a suggested fix."""
    folder = posixpath.dirname(file.uri)
    find = next(iter(recognise(folder, [file])), None)
    if find is None or setting.suits(find):
        fix = f"Use the folder that contains it: {setting.key}.uri={folder}"
        return UserError("a file, not a folder", setting.source.uri, fix)
    return UserError(f"not a folder, but {find}", setting.source.uri, _fix(find, setting))


def explain_refusal(setting: Setting, tree: Tree, error: UserError) -> None:
    """Replace a reader's error by one with better advice, if the files suit another kind of source.

    Raises:
        UserError: the files suit another kind of source. Otherwise, the function returns.
    """
    if find := _other_contents(setting, tree.files):
        problem = f"{error.what}; found {find.contents.holds}"
        raise UserError(problem, error.where, _fix(find, setting)) from error
    # This is the default kind for edits, so it is also tried on tables.
    for find in recognise(setting.root.folder, tree.files) if setting.kind == "pairs" else ():
        if (edits := find.reading_for("edit")).serves("edit") and not setting.suits(edits):
            raise UserError(f"{error.what}, but {edits}", error.where, _fix(edits, setting)) from error


class NoRecordsError(UserError):
    """The error for a source that can be listed, but holds no data of any known kind."""


def require_records(setting: Setting, tree: Tree, listing: Listing) -> None:
    """Check that a source has records to read.

    A folder source also fails if it has no images or videos but mostly other data, such as tars.

    Raises:
        UserError: there are no usable records. The message says what was found instead.
    """
    held = [file for shard in listing for file in shard.files]
    if listing and (setting.kind != "folder" or any(file_type(f.uri) is setting.medium for f in held)):
        return
    finds = recognise(setting.root.folder, tree.files)
    other = next((find for find in finds if not setting.is_kind_for(find)), None)
    if listing:
        # Images and videos may have any extension, or none.
        unknown = sum(file.bytes for file in held if file_type(file.uri) is FileType.OTHER)
        if other is None or other.weight <= unknown or any(map(setting.is_kind_for, finds)):
            return
    uri, problem = setting.source.uri, f"no {setting.reader.WANTED} found"
    if other:
        raise UserError(f"{problem}, but {other}", uri, _fix(other, setting))
    fix = f"Correct {setting.key}.uri in the recipe"
    raise NoRecordsError(f"{problem} {tree.describe(listing.ignored)}", uri, fix)


def warning(setting: Setting, tree: Tree, uses: Uses, others: Sequence[Setting]) -> str | None:
    """Return a warning about the most likely mistake in a source that has records, or None.

    Args:
        setting: the source.
        tree: the files below the source's folder.
        uses: the source's use of each file.
        others: the recipe's other sources. Files that they read are not reported as unused.
    """
    if setting.kind == "folder" and (snapshot := hub_snapshot(setting.root.folder, tree)):
        below = snapshot.removeprefix(setting.root.folder)
        return f"this is Hugging Face's cache, which has every file twice. Add {below} to {setting.key}.uri"
    if documents := _warn_about_documents(setting, uses):
        return documents
    if find := _other_contents(setting, uses.read):
        name = setting.root.name(find.files[0].uri)
        return f"{name} holds {find.contents.holds}. {_fix_without_uri(find, setting)}"
    is_chosen = isinstance(setting.source, WebDatasetSource) and setting.source.tars
    files, finds = _not_read_by(others, setting, [] if is_chosen else uses.unused_data())
    if not (unused := [file.uri for file in files] + uses.missing_data()):
        return None
    find = next((find for find in finds if not setting.suits(find)), None)
    example = setting.root.name(find.files[0].uri if find else unused[0])
    total = len(tree.files) + len(tree.left_out)
    problem = f"{len(unused):,} of {total:,} files look like data but are not used, such as {example}"
    return f"{problem}. Found {find}. {_fix_without_uri(find, setting)}" if find else problem


def _warn_about_documents(setting: Setting, uses: Uses) -> str | None:
    """Return a warning if a source of single images takes its captions from interleaved documents."""
    if setting.kind not in ("folder", "webdataset"):
        return None
    is_folder = setting.kind == "folder"
    types = TABLES if is_folder else (FileType.TAR,)
    files = (file for file in (uses.companions if is_folder else uses.read) if file_type(file.uri) in types)
    for find in recognise(setting.root.folder, islice(files, 1)):
        if find.contents.holds == DOCUMENTS.holds:
            name = setting.root.name(find.files[0].uri)
            return f"{name} holds interleaved documents, not captions. {_fix_without_uri(find, setting)}"
    return None


def _other_contents(setting: Setting, files: Sequence[FileInfo]) -> Find | None:
    """Check whether a Parquet, JSONL or tar source's first file holds data for another kind of source.

    Return a description of that data, or None if the source's kind is right. An example is a Parquet file
    that holds URLs instead of images.
    """
    # Text sources are exempt, because short texts look like captions.
    if setting.kind not in _CONTAINERS or setting.family == "text":
        return None
    first = next((file for file in files if file_type(file.uri) is _CONTAINERS[setting.kind]), None)
    find = next(iter(recognise(setting.root.folder, [first])), None) if first else None
    if find is None or find.contents.family is None or setting.is_kind_for(find):
        return None
    if setting.family == "t2i" and any(one.family == "t2i" for one in find.contents.others):
        return None
    has_images = find.contents.family in ("t2i", "thinking") and setting.family != "video"
    return None if has_images and find.contents.kind in (setting.kind, "common_catalog") else find


def _not_read_by(
    others: Sequence[Setting], setting: Setting, files: list[FileInfo]
) -> tuple[list[FileInfo], list[Find]]:
    """Select the unused files to warn about, which no source in `others` reads and which are not small notes.

    Return these files, and the groups of recognised data among them.
    """
    finds = recognise(setting.root.folder, files)
    taken = [find for find in finds if any(_reads(other, find) for other in others)]
    if any(find.contents.names_files for find in taken):
        return [], []
    theirs = {split(file.uri)[0] for find in taken for file in find.files}
    left = [file for file in files if split(file.uri)[0] not in theirs]
    plain = (file for file in left if file_type(file.uri) in (FileType.TEXT, FileType.JSON))
    notes = {file for file in plain if file.bytes < _NOTE_BYTES}.difference(*(find.files for find in finds))
    data = left if len(notes) > _NOTES else [file for file in left if file not in notes]
    return data, [find for find in finds if find not in taken]


def _reads(setting: Setting, find: Find) -> bool:
    top = f"{setting.root.folder}/"
    return setting.suits(find) and all(file.uri.startswith(top) for file in find.files)


def _fix(find: Find, setting: Setting) -> str:
    find = find.reading_for(setting.family)
    family = find.contents.family
    if family is None:
        return find.contents.fix
    if find.serves(setting.family):
        return f"To read them: {set_option(setting.key, find.settings)}"
    return f"They are for {family}, not {setting.family}: {set_option(f'sources.{family}', find.settings)}"


def _fix_without_uri(find: Find, setting: Setting) -> str:
    find = find.reading_for(setting.family)
    if find.contents.family is None:
        return find.contents.fix
    settings = flow_yaml({key: value for key, value in find.settings.items() if key != "uri"})[1:-1]
    if find.serves(setting.family):
        return f"They are read with `{settings}` in sources.{setting.family}, or in a part of a mix"
    return f"They are read with `{settings}` in sources.{find.contents.family}"
