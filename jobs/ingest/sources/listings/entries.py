"""Attach extra metadata, such as a caption, to the files in a listing.

This metadata is called *facts*. It is stored with the listing, so that no worker has to read a dataset's list
files or zip directories again.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Any, NotRequired, TypedDict, Unpack, cast

from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.manifest import digest


class SplitRule(TypedDict):
    """The rule that gives each row of a table the use of its split. A use is a value of `Facts.split`."""

    column: str
    """The column with the split's name, or with a path. Empty: the path is the record's name in its tar."""
    values: NotRequired[dict[str, str]]
    """The use for each name of a split."""
    folders: NotRequired[dict[str, str]]
    """The use for each name of a folder in the path."""
    others: str
    """The use of all other rows."""


class Facts(TypedDict, total=False):
    """The extra metadata that a listing stores for a file: fields of its `Record`, and its zip position.

    Values must not contain absolute locations, because they enter the listing's fingerprint, which must stay
    the same when the source is moved.
    """

    caption: str | None
    caption_problem: str | None
    metadata: str | None
    columns: str
    """The file's metadata from a table that provides no captions, as a JSON object."""
    reason: str
    detail: str
    """The message that explains to the user why the file is unusable, of which `reason` is the short code.

    It enters the listing's fingerprint, so rewording it makes the drops that contain it stale.
    """
    paths: list[str]
    """The paths by which the rows of a table refer to the file, as they are written there."""
    parallel_lists: list[str]
    """The columns of texts and of images in a table of pages, if they do not have the usual names."""
    spans: list[dict[str, Any]]
    """The fields of a `Span` for each span of a video that a list gives its own caption."""
    split: str
    """The use of the split of the file's records; see `infra.outputs.splits`.

    It is empty for plain training data.
    """
    split_by: SplitRule
    class_names: str
    """The version of the file that names the classes of a tar's images."""
    conversion: int
    """The version of a workbook's conversion to CSV, on which the positions and names of its rows depend."""
    offset: int
    """The byte offset of a piece's first row, in stored outputs whose pieces have no record table."""
    zip: list[Any]
    """The name, offset, compressed size, method and CRC of a zip member; see `layouts.zips`."""


@dataclass(frozen=True)
class FileWithFacts(FileInfo):
    """A file in a source's listing, with extra metadata such as its caption (`Facts`) stored as JSON.

    If the metadata has a rejection `reason`, the file need not exist: it may stand for a bad row of a table
    such as `metadata.csv`.
    """

    facts: str


def with_facts(file: FileInfo, **more: Unpack[Facts]) -> FileWithFacts:
    """Return a copy of a listed file with more metadata, such as a caption, and with a new version.

    The version is a hash of the old version and the metadata, so an edited caption changes the listing.
    """
    facts = json.dumps(facts_of(file) | more, ensure_ascii=False, sort_keys=True, separators=(",", ":"))
    return FileWithFacts(file.uri, file.bytes, digest([file.version, facts])[:32], facts)


def add_facts(file: FileInfo, facts: str) -> FileWithFacts:
    """Return a copy of a listed file with further facts, given as JSON.

    The old version stays a prefix of the new version, so the file's modification time can still be checked.
    """
    version = f"{file.version}+{_hash_facts(facts)}"
    if isinstance(file, FileWithFacts):
        facts = with_facts(file, **json.loads(facts)).facts
    return FileWithFacts(file.uri, file.bytes, version, facts)


@lru_cache(maxsize=1 << 6)
def _hash_facts(facts: str) -> str:
    return digest(facts)[:16]


def is_lost_row(file: FileInfo) -> bool:
    """Return whether a listed file only stands for a row of a list that leads to no file."""
    return not file.bytes and "reason" in (facts := facts_of(file)) and "zip" not in facts


def with_columns(file: FileInfo, columns: str) -> FileWithFacts:
    """Return a copy of a listed file with `columns`, the JSON of its row in a table without captions.

    The old version is kept as a prefix of the new version, so the modification time can still be checked.
    """
    entry = with_facts(file, columns=columns)
    return replace(entry, version=f"{file.version}+{entry.version}")


def has_version_of(listed: FileInfo, file: FileInfo) -> bool:
    """Return whether a listed file's version was derived from the version that `file` has in its folder."""
    # These facts are appended to a version after a plus sign. The other facts are hashed into it.
    facts = facts_of(listed)
    facts.pop("columns", None)
    facts.pop("split", None)
    facts.pop("split_by", None)
    return f"{listed.version}+".startswith((f"{file.version}+", f"{with_facts(file, **facts).version}+"))


def facts_of(file: FileInfo) -> Facts:
    """Return the extra metadata that the listing stores for a file. It is empty for most files."""
    return cast(Facts, json.loads(file.facts)) if isinstance(file, FileWithFacts) else {}
