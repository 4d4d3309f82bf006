"""Read the records of any kind of source, by dispatching to the reader module for that kind.

Every reader module has `list_shards(source, files)`, `read(source, shard, max_bytes, wanted)`, and `WANTED`,
which describes the files that it looks for. Reader modules identify records by location, such as
`/data/cats/tom.jpg`. The functions here return names instead (see `places`).
"""

from __future__ import annotations

import importlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import islice
from typing import Any, Protocol, cast

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import (
    RECORD_TYPES,
    AnyRecord,
    DialogueRecord,
    EditRecord,
    PageRecord,
    Record,
    SpannedVideo,
    TextRecord,
    VideoRecord,
)
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.caption_marks import remove_marks
from nextscale.jobs.ingest.sources.fetched import Link
from nextscale.jobs.ingest.sources.listings.changed_files import has_changed, tolerate_changes
from nextscale.jobs.ingest.sources.places import Root, root_of_part
from nextscale.jobs.ingest.sources.readers.messages import parse_rendered_chat
from nextscale.jobs.ingest.sources.selection.rows import RowSelector, cells_of, reject_left_out
from nextscale.jobs.ingest.sources.settings import Listed, OneSource, Source, UrlSource, part_of
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_reader import iter_table

_MODULES: dict[str, type[Any] | tuple[type[Any], ...]] = {
    "ingest.sources.readers.videos": (kinds.VideoFolderSource, kinds.VideoWebDatasetSource),
    "ingest.sources.readers.folder": kinds.FolderSource,
    "ingest.sources.readers.webdataset": kinds.WebDatasetSource,
    "ingest.sources.readers.jsonl": kinds.JsonlSource,
    "ingest.sources.readers.parquet": (
        kinds.ParquetSource,
        kinds.CommonCatalogSource,
        kinds.LlavaOneVisionSource,
        kinds.MegaMathSource,
    ),
    "ingest.sources.mapped.reader": kinds.TableSource,
    "ingest.sources.readers.url_lists": kinds.UrlSource,
    "ingest.sources.readers.plugin_reader": kinds.PluginSource,
    "sample_data.scenes.source": (kinds.Drawn, kinds.SceneTextsSource),
    "ingest.sources.published.video_lists": kinds.VideoListSource,
    "ingest.sources.published.uniworld": kinds.UniWorldSource,
    "ingest.sources.published.realedit": kinds.RealEditSource,
    "ingest.sources.readers.pairs": kinds.PairsSource,
    "ingest.sources.published.sharegpt4o": kinds.ShareGpt4oSource,
    "ingest.sources.readers.texts": (kinds.TextJsonlSource, kinds.NemotronCcSource),
    "ingest.sources.readers.messages": kinds.MessagesSource,
    "ingest.sources.pages.folder": kinds.PageFolderSource,
    "ingest.sources.pages.tables": kinds.PageTableSource,
}
"""The source classes that each reader module handles, keyed by the module's path below `jobs`.

A module is imported only when a source needs it.
"""

SAMPLE_ROWS = 256
_ANY_SIZE = 1 << 30
_CAPTIONED = (Record, VideoRecord, Link)


class Reader(Protocol):
    """The interface of a module that reads a kind of source."""

    WANTED: str

    def list_shards(self, source: Any, files: Sequence[FileInfo], /) -> list[Shard]:
        """Split the source into shards, in order."""
        ...

    def read(
        self, source: Any, shard: Shard, max_bytes: int, wanted: frozenset[str] | None, /
    ) -> Iterator[AnyRecord]:
        """Yield the records of a shard in a fixed order, including unusable records."""
        ...


def reader_of(source: OneSource) -> Reader:
    """Import and return the reader module for a source's kind."""
    module = next(name for name, kind in _MODULES.items() if isinstance(source, kind))
    return cast(Reader, importlib.import_module(f"nextscale.jobs.{module}"))


def read_pictures(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[Record]:
    """Yield a shard's images with their captions in a fixed order, including unusable records.

    Args:
        source: the recipe's source.
        shard: one of the source's shards.
        max_bytes: the size above which an image is not read. Its record gets the reason `too_many_bytes`.
        wanted: the names (`Record.source`) of the records to yield. None yields all records.
    """
    return _read(Record, source, shard, max_bytes, wanted)


def read_edits(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[EditRecord]:
    """Yield the image editing records of a shard; see `read_pictures` for the arguments."""
    return _read(EditRecord, source, shard, max_bytes, wanted)


def read_dialogues(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[DialogueRecord]:
    """Yield the dialogue records of a shard; see `read_pictures` for the arguments."""
    return _read(DialogueRecord, source, shard, max_bytes, wanted)


def read_videos(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[VideoRecord]:
    """Yield the video records of a shard; see `read_pictures` for the arguments."""
    return _read(VideoRecord, source, shard, max_bytes, wanted)


def read_texts(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[TextRecord]:
    """Yield the text records of a shard; see `read_pictures`. `max_bytes` limits the size of each text."""
    records = _read(TextRecord, source, shard, max_bytes, wanted)
    return (parse_rendered_chat(record, max_bytes) for record in records)


def read_pages(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[PageRecord]:
    """Yield the web pages of a shard; see `read_pictures`. An image above `max_bytes` is only left out."""
    return _read(PageRecord, source, shard, max_bytes, wanted)


def read_records(
    family: str, source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[AnyRecord]:
    """Read a shard's records, of whichever type the family's source has; see `read_pictures`."""
    return _read(RECORD_TYPES[family], source, shard, max_bytes, wanted)


def read_links(source: Source, shard: Shard) -> Iterator[Link]:
    """Yield the links of a URL list's shard, without downloading their images.

    Raises:
        UserError: a required column is missing.
    """
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    assert root is not None, f"{one.kind} lists no URLs"
    located = _with_locations(shard, root)

    found = tolerate_changes(read_located_links(one, located), Link, located, root, is_whole=True)
    return (_with_names(link, root) for link in found)


def read_located(
    source: OneSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[AnyRecord]:
    """Yield the records of a shard whose files are identified by location, with their splits.

    A record that the source does not select has a reason. `wanted` holds locations too.
    """
    yield from _select(source, shard, reader_of(source).read(source, shard, max_bytes, wanted))


def read_located_links(source: OneSource, shard: Shard) -> Iterator[Link]:
    """Yield the links of a URL list's shard whose file is identified by location; see `read_located`."""
    yield from _select(source, shard, cast(Any, reader_of(source)).links(source, shard))


def sample_cells(source: Listed, shard: Shard) -> Iterator[Mapping[str, Any]]:
    """Yield the columns of a shard's first rows, as the conditions of the source's `where` see them."""
    if isinstance(source, kinds.TableSource):
        rows = iter_table(shard.files[0].uri, shard.start, with_bytes=False)
        return (row.cells for row in islice(rows, SAMPLE_ROWS))
    reader = cast(Any, reader_of(cast(OneSource, source)))
    records = (
        reader.links(source, shard)
        if isinstance(source, UrlSource)
        else reader.read(source, shard, _ANY_SIZE, None)
    )
    return map(cells_of, islice(records, SAMPLE_ROWS))


def has_changed_files(source: Source, shard: Shard) -> bool:
    """Return whether any local file of a listed shard has changed or vanished since it was listed."""
    root = root_of_part(source, shard.part)
    return root is not None and any(map(has_changed, _with_locations(shard, root).files))


def _read[R: AnyRecord](
    kind: type[R], source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[R]:
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    # Generated records have no location, and downloaded records got their names when their links were read.
    if root is None or isinstance(one, UrlSource):
        records: Iterator[AnyRecord] = map(
            reject_left_out, reader_of(one).read(one, shard, max_bytes, wanted)
        )
    else:
        places = None if wanted is None else frozenset(map(root.place, wanted))
        located = _with_locations(shard, root)
        found = read_located(one, located, max_bytes, places)
        found = tolerate_changes(found, kind, located, root, is_whole=wanted is None)
        records = (_with_names(record, root) for record in found)
    for record in records:
        assert isinstance(record, kind), f"{one.kind} gives {type(record).__name__}"
        yield record


def _select[N: AnyRecord | Link](source: OneSource, shard: Shard, records: Iterator[N]) -> Iterator[N]:
    # The reader of `kind: table` selects its rows itself.
    if isinstance(source, Listed) and not isinstance(source, kinds.TableSource):
        records = map(RowSelector(source, shard).select, records)
    return map(_without_marks, map(reject_left_out, records))


def _without_marks[N: AnyRecord | Link](record: N) -> N:
    """Return a record without the markers of other tools in its caption, or in those of its spans."""
    changes: dict[str, Any] = {}
    if isinstance(record, _CAPTIONED) and (text := remove_marks(record.caption)) != record.caption:
        changes["caption"] = text
    if isinstance(record, SpannedVideo):
        changes["spans"] = tuple(replace(one, caption=remove_marks(one.caption)) for one in record.spans)
    return cast(N, record.with_fields(**changes)) if changes else record


def _with_locations(shard: Shard, root: Root) -> Shard:
    """Return a shard with its file names converted to absolute locations, as reader modules expect."""
    # The tars of a download stage are in the home, and have their locations already.
    files = (
        one if storage.is_absolute(one.uri) else replace(one, uri=root.place(one.uri)) for one in shard.files
    )
    return replace(shard, files=tuple(files))


def _with_names[N: AnyRecord | Link](record: N, root: Root) -> N:
    """Return a record with the locations in its `source`, `detail` and `group` converted to names."""
    named: dict[str, str] = {"source": root.name(record.source)}
    if record.detail is not None:
        named["detail"] = root.names_in(record.detail)
    if isinstance(record, _CAPTIONED) and record.group is not None:
        named["group"] = root.name(record.group)
    return cast(N, record.with_fields(**named))
