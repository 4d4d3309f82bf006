"""List the shards of any kind of source and read their records.

Every kind has a module with `list_shards(source, files)`, `read(source, shard, max_bytes, wanted)`, and
`WANTED`, which says what it looks for. These modules identify records by location, such as
`/data/cats/tom.jpg`; the functions here return names instead (see `places`).
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any, Protocol, TypeVar, cast

from nextscale.infra.storage import FileInfo
from nextscale.jobs.sources import (
    RECORD_TYPES,
    AnyRecord,
    DialogueRecord,
    EditRecord,
    Record,
    TextRecord,
    VideoRecord,
)
from nextscale.jobs.sources import settings as kinds
from nextscale.jobs.sources.changed_files import has_changed, tolerate_changes
from nextscale.jobs.sources.fetched import Link
from nextscale.jobs.sources.places import Root, root_of_part
from nextscale.jobs.sources.settings import OneSource, Source, UrlSource, part_of
from nextscale.jobs.sources.shards import Shard

_MODULES: dict[str, type[Any] | tuple[type[Any], ...]] = {
    "sources.videos": (kinds.VideoFolderSource, kinds.VideoWebDatasetSource),
    "sources.folder": kinds.FolderSource,
    "sources.webdataset": kinds.WebDatasetSource,
    "sources.jsonl": kinds.JsonlSource,
    "sources.parquet": (
        kinds.ParquetSource,
        kinds.CommonCatalogSource,
        kinds.LlavaOneVisionSource,
        kinds.MegaMathSource,
    ),
    "sources.url_lists": kinds.UrlSource,
    "sources.plugin_reader": kinds.PluginSource,
    "scenes.source": (kinds.Drawn, kinds.SceneTextsSource),
    "sources.video_lists": kinds.VideoListSource,
    "sources.uniworld": kinds.UniWorldSource,
    "sources.realedit": kinds.RealEditSource,
    "sources.pairs": kinds.PairsSource,
    "sources.sharegpt4o": kinds.ShareGpt4oSource,
    "sources.texts": (kinds.TextJsonlSource, kinds.NemotronCcSource),
    "sources.messages": kinds.MessagesSource,
}
"""By the reader's module below `jobs`, which is imported only for a source of its kind."""

R = TypeVar("R", bound=AnyRecord)
N = TypeVar("N", bound=AnyRecord | Link)


class Reader(Protocol):
    """The interface of a module that reads a kind of source."""

    WANTED: str

    def list_shards(self, source: Any, files: Sequence[FileInfo], /) -> list[Shard]:
        """Split the source into shards, in order."""
        ...

    def read(
        self, source: Any, shard: Shard, max_bytes: int, wanted: frozenset[str] | None, /
    ) -> Iterator[AnyRecord]:
        """The records of a shard in a fixed order, including bad ones, one at a time."""
        ...


def reader_of(source: OneSource) -> Reader:
    """The module that reads a kind of source."""
    module = next(name for name, kind in _MODULES.items() if isinstance(source, kind))
    return cast(Reader, importlib.import_module(f"nextscale.jobs.{module}"))


def read_pictures(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[Record]:
    """A shard's pictures with captions, in a fixed order, including bad records, one at a time.

    Args:
        source: the recipe's source.
        shard: one of its shards.
        max_bytes: larger pictures are not read; their records have the reason `too_many_bytes`.
        wanted: `Record.source` of the records to return; all if absent.
    """
    return _read(Record, source, shard, max_bytes, wanted)


def read_edits(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[EditRecord]:
    """Edits of a shard; see `read_pictures`."""
    return _read(EditRecord, source, shard, max_bytes, wanted)


def read_dialogues(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[DialogueRecord]:
    """Dialogues of a shard; see `read_pictures`."""
    return _read(DialogueRecord, source, shard, max_bytes, wanted)


def read_videos(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[VideoRecord]:
    """Videos of a shard; see `read_pictures`."""
    return _read(VideoRecord, source, shard, max_bytes, wanted)


def read_texts(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[TextRecord]:
    """Texts of a shard; see `read_pictures`. `max_bytes` applies to one text."""
    return _read(TextRecord, source, shard, max_bytes, wanted)


def read_records(
    family: str, source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[AnyRecord]:
    """Read a shard's records, of whichever type the family's source has; see `read_pictures`."""
    return _read(RECORD_TYPES[family], source, shard, max_bytes, wanted)


def read_links(source: Source, shard: Shard) -> Iterator[Link]:
    """The links of a raw shard of URLs.

    Raises:
        UserError: a column is missing.
    """
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    assert root is not None, f"{one.kind} lists no URLs"
    located = _at_places(shard, root)

    def read() -> Iterator[Link]:
        yield from cast(Any, reader_of(one)).links(one, located)

    return (_named(link, root) for link in tolerate_changes(read(), Link, located, root, is_whole=True))


def has_changed_files(source: Source, shard: Shard) -> bool:
    """Return whether any local file of a listed shard has changed or vanished since it was listed."""
    root = root_of_part(source, shard.part)
    return root is not None and any(map(has_changed, _at_places(shard, root).files))


def _read(
    kind: type[R], source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[R]:
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    # Generated records have no location, and fetched ones got their names when their links were read.
    if root is None or isinstance(one, UrlSource):
        records = reader_of(one).read(one, shard, max_bytes, wanted)
    else:
        places = None if wanted is None else frozenset(map(root.place, wanted))
        located = _at_places(shard, root)

        def read() -> Iterator[AnyRecord]:  # a generator, because some readers open their file at once
            yield from reader_of(one).read(one, located, max_bytes, places)

        found = tolerate_changes(read(), kind, located, root, is_whole=wanted is None)
        records = (_named(record, root) for record in found)
    for record in records:
        assert isinstance(record, kind), f"{one.kind} gives {type(record).__name__}"
        yield record


def _at_places(shard: Shard, root: Root) -> Shard:
    """A shard as readers expect it, with its files by location."""
    return replace(shard, files=tuple(replace(file, uri=root.place(file.uri)) for file in shard.files))


def _named(record: N, root: Root) -> N:
    """A record with names instead of locations, in all of its fields."""
    named: dict[str, str] = {"source": root.name(record.source)}
    if record.detail is not None:
        named["detail"] = root.names_in(record.detail)
    if isinstance(record, Record | VideoRecord | Link) and record.group is not None:
        named["group"] = root.name(record.group)
    return cast(N, replace(cast(Any, record), **named))
