"""Files about which a listing stores more than name and size, so that no unit of work reads an index."""

from __future__ import annotations

import json
from dataclasses import dataclass, replace
from typing import Any, TypedDict, Unpack, cast

from nextscale.infra.manifest import digest
from nextscale.infra.storage import FileInfo


class Facts(TypedDict, total=False):
    """Fields of the file's record (see `Record`), and where its bytes are. Locations must not occur."""

    caption: str | None
    caption_problem: str | None
    metadata: str | None
    columns: str
    """Metadata from a table that gives no captions."""
    reason: str
    detail: str
    """Part of the listing's fingerprint: rewording one makes the drops that have it stale."""
    zip: list[Any]
    """For a member of a zip file: see `layouts.zips`."""


@dataclass(frozen=True)
class Entry(FileInfo):
    """A file with `Facts`, as JSON. One with a `reason` need not exist: it may stand for a row of a list."""

    facts: str


def with_facts(file: FileInfo, **more: Unpack[Facts]) -> Entry:
    """A file with more facts. Its version covers them, so that an edited caption changes the listing."""
    facts = json.dumps(facts_of(file) | more, ensure_ascii=False, sort_keys=True, separators=(",", ":"))
    return Entry(file.uri, file.bytes, digest([file.version, facts])[:32], facts)


def with_columns(file: FileInfo, columns: str) -> Entry:
    """A file with that fact, which `without_columns` takes away again."""
    entry = with_facts(file, columns=columns)
    return replace(entry, version=f"{file.version}+{entry.version}")


def without_columns(file: FileInfo) -> FileInfo:
    """The file as it was listed before 0.3.0."""
    facts, bare = facts_of(file), FileInfo(file.uri, file.bytes, file.version.rpartition("+")[0])
    if facts.pop("columns", None) is None:
        return file
    return replace(with_facts(bare, **facts), version=bare.version) if facts else bare


def facts_of(file: FileInfo) -> Facts:
    """What the listing says about a file; nothing for most."""
    return cast(Facts, json.loads(file.facts)) if isinstance(file, Entry) else {}
