"""Store and summarise a source's inventory, which marks every file as read, a companion, or ignored.

The inventory is stored apart from the listings of the drops, and enters no fingerprint. So an unused file can
be added or removed without anything being curated again.
"""

from __future__ import annotations

import hashlib
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Literal, NamedTuple

import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq
from pydantic import BaseModel, TypeAdapter

from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.manifest import read_table, table_bytes
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.ingest.sources.files import UNREADABLE, why_damaged
from nextscale.jobs.ingest.sources.survey.file_types import format_count

FORMAT = 1

_EXAMPLES, _LINES = 3, 10
_FORMAT, _SUMMARIES, _DIGEST = b"nextscale.format", b"nextscale.summaries", b"nextscale.digest"

Use = Literal["read", "companion", "ignored"]


class InventoryEntry(NamedTuple):
    """The inventory's row for one file, or for a skipped folder. Only ignored entries have a reason."""

    name: str
    use: Use
    reason: str | None = None


class Ignored(BaseModel):
    """The number of files that are ignored for one reason, with a few example names."""

    reason: str
    files: int
    examples: list[str]


class Summary(BaseModel):
    """A summary of the file inventory of a source, or of a part of a mix. Its texts are safe to print."""

    part: str
    found: int
    read: int
    companions: int
    ignored: list[Ignored]
    """The ignored files, grouped by reason, with the most frequent reason first."""
    notes: list[str]
    """The reader's notes on what it recognised or guessed, such as the caption column."""
    warning: str | None
    """A warning about data that the source does not read, with the settings that would read it."""

    @property
    def counts(self) -> str:
        """The file counts as one line, such as `6 files: 4 read, 1 companion, 1 ignored`."""
        companions = f", {format_count(self.companions, 'companion')}" if self.companions else ""
        ignored = sum(group.files for group in self.ignored)
        return f"{format_count(self.found, 'file')}: {self.read:,} read{companions}, {ignored:,} ignored"

    def details(self) -> Iterator[str]:
        """Yield a line for each of the first notes, and for each of the commonest reasons to ignore files."""
        yield from self.notes[:_LINES]
        if rest := self.notes[_LINES:]:
            yield f"and {format_count(len(rest), 'more note')}"
        for group in self.ignored[:_LINES]:
            more = ", ..." if group.files > len(group.examples) else ""
            yield f"{group.files:,} ignored ({group.reason}): {', '.join(group.examples)}{more}"
        if others := sum(group.files for group in self.ignored[_LINES:]):
            yield f"{others:,} ignored for other reasons"

    def lines(self, title: str) -> Iterator[str]:
        """Yield the whole summary as lines of plain text: the title with the counts, details and warning."""
        yield f"{printable(title)}: {self.counts}" if title else self.counts
        yield from (f"  {line}" for line in self.details())
        if self.warning:
            yield f"  warning: {self.warning}"


_LIST = TypeAdapter(list[Summary])


def summarise(
    part: str, entries: Sequence[InventoryEntry], notes: Iterable[str], warning: str | None
) -> Summary:
    """Summarise one part's inventory: count its files by use, and pick examples of each reason to ignore."""
    uses = Counter(entry.use for entry in entries)
    by_reason = defaultdict(list)
    for entry in entries:
        if entry.reason is not None:
            by_reason[entry.reason].append(entry.name)
    return Summary(
        part=part,
        found=len(entries),
        read=uses["read"],
        companions=uses["companion"],
        ignored=[
            Ignored(reason=printable(why), files=len(names), examples=[*map(printable, names[:_EXAMPLES])])
            for why, names in sorted(by_reason.items(), key=lambda pair: -len(pair[1]))
        ],
        notes=[printable(note) for note in notes],
        warning=warning and printable(warning),
    )


def publish_inventory(uri: str, entries: Sequence[InventoryEntry], summaries: list[Summary]) -> None:
    """Write the inventory as Parquet, with the summaries as metadata, unless it is unchanged.

    Raises:
        NewerFormatError: a later release wrote the existing file.
    """
    columns = {field: [getattr(entry, field) for entry in entries] for field in InventoryEntry._fields}
    summary = _LIST.dump_json(summaries)
    digest = hashlib.sha256(summary + repr(columns).encode()).hexdigest().encode()
    if _metadata(uri).get(_DIGEST) != digest:
        metadata = {_FORMAT: str(FORMAT).encode(), _SUMMARIES: summary, _DIGEST: digest}
        schema = pa.schema([(field, pa.string()) for field in InventoryEntry._fields], metadata)
        storage.publish_bytes(uri, table_bytes(pa.table(columns, schema=schema)))


def read_summaries(uri: str) -> list[Summary]:
    """Read the summaries of a stored inventory. Return none if it is missing or damaged.

    Raises:
        NewerFormatError: a later release wrote the inventory.
    """
    return _LIST.validate_json(_metadata(uri).get(_SUMMARIES, b"[]"))


def read_entries(uri: str) -> list[InventoryEntry]:
    """Read the rows of a stored inventory. Return none if it is missing or damaged."""
    try:
        return [InventoryEntry(**row) for row in read_table(uri).to_pylist()] if _metadata(uri) else []
    except UNREADABLE as error:
        why_damaged(error, "")
        return []


def read_used_folders(uri: str) -> set[str]:
    """Return the names of the folders that directly hold a stored inventory's read files and companions.

    The name of the source's own folder is empty. A missing or damaged inventory has no folders.
    """
    try:
        if not _metadata(uri):
            return set()
        table = read_table(uri, ["name", "use"])
    except UNREADABLE as error:
        why_damaged(error, "")
        return set()
    names = table["name"].filter(pc.not_equal(table["use"], "ignored"))
    folders = pc.replace_substring_regex(names, r"/?[^/]*$", "", max_replacements=1)
    return set(pc.unique(folders).to_pylist())


def _metadata(uri: str) -> dict[bytes, bytes]:
    """Read an inventory's schema metadata. It is empty if the file is missing or damaged.

    The next discovery then writes the file again.
    """
    if not storage.exists(uri):
        return {}
    try:
        with storage.open_input(uri) as stream:
            found = pq.read_schema(stream).metadata or {}
    except Exception as error:
        why_damaged(error, "")
        return {}
    require_format(int(found.get(_FORMAT, FORMAT)), FORMAT, "the inventory of the source", uri)
    return dict(found)
