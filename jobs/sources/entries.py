"""Attach extra metadata, such as a caption, to the files in a listing.

This metadata is called *facts*. It is stored with the listing, so that no worker has to read a dataset's list
files or zip directories again.
"""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any, TypedDict, Unpack, cast

from nextscale.infra.manifest import digest
from nextscale.infra.storage import FileInfo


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
    """The explanation of `reason`.

    It enters the listing's fingerprint, so rewording it makes the drops that contain it stale.
    """
    zip: list[Any]
    """The name, offset, compressed size, method and CRC of a zip member; see `layouts.zips`."""


@dataclass(frozen=True)
class FileWithFacts(FileInfo):
    """A listed file together with its `Facts`, which are stored as JSON.

    An entry with a `reason` need not be an existing file: it may stand for a bad row of a list.
    """

    facts: str


def with_facts(file: FileInfo, **more: Unpack[Facts]) -> FileWithFacts:
    """Return a listed file with additional facts, and with a new version that covers them.

    An edited caption therefore changes the listing.
    """
    facts = json.dumps(facts_of(file) | more, ensure_ascii=False, sort_keys=True, separators=(",", ":"))
    return FileWithFacts(file.uri, file.bytes, digest([file.version, facts])[:32], facts)


def with_columns(file: FileInfo, columns: str) -> FileWithFacts:
    """Return a listed file with the fact `columns` added, in a way that `without_columns` can undo."""
    entry = with_facts(file, columns=columns)
    return replace(entry, version=f"{file.version}+{entry.version}")


def without_columns(file: FileInfo) -> FileInfo:
    """Return a listed file without the fact `columns`, exactly as releases before 0.3.0 listed it."""
    facts, bare = facts_of(file), FileInfo(file.uri, file.bytes, file.version.rpartition("+")[0])
    if facts.pop("columns", None) is None:
        return file
    return replace(with_facts(bare, **facts), version=bare.version) if facts else bare


def facts_of(file: FileInfo) -> Facts:
    """Return the extra metadata that the listing stores for a file. It is empty for most files."""
    return cast(Facts, json.loads(file.facts)) if isinstance(file, FileWithFacts) else {}
