"""Read the records of any kind of source. All code outside this package reads sources through this module.

`read_drafts` gives a shard's records with references to their media, and `load_records` loads these media.
`read_records` and its typed forms do both.

Each kind of source has a *reader* module, which knows only its format; see `Reader`. Everything that concerns
all formats happens here: the choice of rows, the splits, changed files, downloads and the record table.
Readers identify records by location, such as `/data/cats/tom.jpg`. The functions here return names instead
(see `places`).
"""

from __future__ import annotations

import importlib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any, Protocol, cast

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED
from nextscale.infra.outputs.splits import REASONS, TEST
from nextscale.jobs.common.runtime.ahead import Load, ahead
from nextscale.jobs.ingest.sources import (
    AnyRecord,
    DialogueRecord,
    EditRecord,
    PageRecord,
    Record,
    SpannedVideo,
    TextRecord,
    VideoRecord,
    canonical,
    describe_text,
)
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.caption_marks import remove_marks
from nextscale.jobs.ingest.sources.drafts import Draft, list_urls
from nextscale.jobs.ingest.sources.fetched import Link, add_downloads, iter_pictures
from nextscale.jobs.ingest.sources.listings.changed_files import has_changed, require_source, tolerate_changes
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.media import count_bytes, load_record, read_neighbours
from nextscale.jobs.ingest.sources.places import Root, root_of_part
from nextscale.jobs.ingest.sources.readers.messages import parse_rendered_chat
from nextscale.jobs.ingest.sources.record_table import RecordTable, has_table
from nextscale.jobs.ingest.sources.selection.rows import RowSelector, cells_of, reject_left_out
from nextscale.jobs.ingest.sources.settings import Listed, OneSource, Source, UrlSource, fetch_of, part_of
from nextscale.jobs.ingest.sources.shards import Shard, cut_shard, get_cut, is_piece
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
_SAMPLE_BYTES = 10_000_000
_CAPTIONED = (Record, VideoRecord, Link)


class Reader(Protocol):
    """The interface of a module that reads a kind of source."""

    WANTED: str

    def list_shards(self, source: Any, files: Sequence[FileInfo], /) -> list[Shard]:
        """Split the source into shards, in order."""
        ...

    def read_drafts(self, source: Any, shard: Shard, max_bytes: int, /) -> Iterator[Draft]:
        """Yield a draft for each record of a shard in a fixed order, including unusable records.

        `max_bytes` bounds the texts and the media that the reader itself holds in memory.
        """
        ...


def reader_of(source: OneSource) -> Reader:
    """Import and return the reader module for a source's kind."""
    module = next(name for name, kind in _MODULES.items() if isinstance(source, kind))
    return cast(Reader, importlib.import_module(f"nextscale.jobs.{module}"))


def read_drafts(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[Draft]:
    """Yield a shard's records in a fixed order, without their media, and including unusable records.

    The drafts come from the shard's record table. If the home has none, the shard is imported in memory.

    Args:
        source: the recipe's source.
        shard: one of the source's shards.
        max_bytes: the size above which an image, a video or a text gets the reason `too_many_bytes`.
        wanted: the names (`Record.source`) of the records to yield. None yields all records.
    """
    table, done = RecordTable.find(source, shard), 0
    if table and (index := table.read_index(max_bytes)):
        with suppress(LookupError):  # A lost part costs only the time to read the source's file again.
            for draft in table.read(index, wanted):
                done += 1
                yield draft
            return
    yield from islice(
        _convert(source, shard, max_bytes, wanted), done, None if wanted is None else len(wanted)
    )


def import_drafts(source: Source, shard: Shard, max_bytes: int, key: int | None) -> Iterator[Draft]:
    """Yield all drafts of a shard for the stage that measures them, and store them as its record table.

    A table that was stored with the same `key` (see `FileKeys`) is read instead. A piece is imported already.
    """
    table = None if is_piece(shard) else RecordTable.find(source, shard)
    if table is None or (key and (index := table.read_index(max_bytes)) and index.key == key):
        return read_drafts(source, shard, max_bytes)
    drafts = _convert(source, shard, max_bytes, None)
    if has_changed_files(source, shard):
        return drafts
    at_once = _count_requests(source, shard)
    return table.write(ahead(drafts, Draft.complete, _weigh, 2 * at_once, at_once), key, max_bytes)


def locate_table(source: Source, shard: Shard) -> str | None:
    """Return the folder for a shard's record table in its home, or None if its records need no table."""
    return table.folder if (table := RecordTable.find(source, shard)) else None


def count_copied_bytes(source: Source, shard: Shard, draft: Draft) -> int:
    """Return the bytes of a draft's texts and media that its shard's record table holds, uncompressed."""
    if not has_table(part_of(source, shard.part)):
        return 0
    media = (len(one) for one in draft.media if isinstance(one, bytes))
    return len((describe_text(draft.record) or "").encode()) + sum(media)


def erase_records(source: Source, shard: Shard, names: frozenset[str]) -> None:
    """Delete the named records from a shard's record table, if it has one."""
    if table := RecordTable.find(source, shard):
        table.erase(names)


def load_records(
    source: Source, shard: Shard, drafts: Iterable[Draft], max_bytes: int
) -> Iterator[AnyRecord]:
    """Yield the record of each draft of a shard, with its media or with the reason why they are unusable.

    Raises:
        UserError: the whole source has vanished.
    """
    root, at_once = root_of_part(source, shard.part), _count_requests(source, shard)
    load = partial(_load, max_bytes=max_bytes)
    for record in ahead(read_neighbours(drafts, max_bytes), load, _weigh, 2 * at_once, at_once):
        if root and record.reason == SOURCE_CHANGED:
            require_source(root)
        yield record


def read_records(
    source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
) -> Iterator[AnyRecord]:
    """Yield a shard's records with their media; see `read_drafts` for the arguments."""
    return load_records(source, shard, read_drafts(source, shard, max_bytes, wanted), max_bytes)


class _Read[R](Protocol):
    def __call__(
        self, source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None = None
    ) -> Iterator[R]: ...


# These are `read_records` for callers that know the type of their family's records.
read_pictures = cast(_Read[Record], read_records)
read_edits = cast(_Read[EditRecord], read_records)
read_dialogues = cast(_Read[DialogueRecord], read_records)
read_videos = cast(_Read[VideoRecord], read_records)
read_texts = cast(_Read[TextRecord], read_records)
read_pages = cast(_Read[PageRecord], read_records)


def read_images(source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str]) -> Iterator[Record]:
    """Yield the named images of a shard, for a stage that has their captions. No caption file is opened."""
    drafts = read_drafts(source, shard, max_bytes, wanted)
    plain = (replace(one, finish=None) if one.media else one for one in drafts)
    return cast(Iterator[Record], load_records(source, shard, plain, max_bytes))


def read_links(source: Source, shard: Shard) -> Iterator[Link]:
    """Yield the links of a shard whose images must be downloaded. The links of one record share a name.

    Raises:
        UserError: a required column is missing.
    """
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    assert root is not None, f"{one.kind} lists no URLs"
    located = _with_locations(shard, root)
    found = tolerate_changes(_draft_links(one, located), Link, located, root, is_whole=True)
    return (cast(Link, _with_names(draft, root).record) for draft in found)


def list_names(source: Source, shard: Shard) -> Iterator[str]:
    """Yield the name of each record of a listed shard, without loading or downloading any media."""
    if fetch_of(part_of(source, shard.part)):
        return (link.source for link in read_links(source, shard))
    return (draft.record.source for draft in read_drafts(source, shard, 0))


def sample_cells(source: Listed, shard: Shard) -> Iterator[Mapping[str, Any]]:
    """Yield the columns of a located shard's first rows, as the conditions of `where` see them."""
    if isinstance(source, kinds.TableSource):
        rows = iter_table(shard.files[0].uri, shard.start, with_bytes=False)
        return (row.cells for row in islice(rows, SAMPLE_ROWS))
    reader = reader_of(cast(OneSource, source))
    if isinstance(source, UrlSource):
        return map(cells_of, islice(cast(Any, reader).links(source, shard), SAMPLE_ROWS))
    drafts = islice(reader.read_drafts(source, shard, _SAMPLE_BYTES), SAMPLE_ROWS)
    return (cells_of(draft.complete().record) for draft in drafts)


def take_first_records(source: Listed, shards: Iterable[Shard], limit: int) -> Iterator[Shard]:
    """Yield the located shards with the first records of each split. The last one is cut short."""
    taken = Counter[str]()
    for shard in shards:
        split = facts_of(shard.files[0]).get("split", "")
        if left := limit - taken[split]:
            found = shard.records or sum(1 for _ in _read_listed(cast(OneSource, source), shard, 0))
            taken[split] += min(found, left)
            yield cut_shard(shard, left) if found > left else shard


def has_changed_files(source: Source, shard: Shard) -> bool:
    """Return whether any local file of a listed shard has changed or vanished since it was listed."""
    root = root_of_part(source, shard.part)
    return root is not None and any(map(has_changed, _with_locations(shard, root).files))


def _convert(source: Source, shard: Shard, max_bytes: int, wanted: frozenset[str] | None) -> Iterator[Draft]:
    """Yield the drafts that a reader finds in a shard's files, with their names, splits and downloads."""
    one, root = part_of(source, shard.part), root_of_part(source, shard.part)
    if isinstance(one, UrlSource):  # These records were selected and named when their links were read.
        return (Draft(reject_left_out(record)) for record in iter_pictures(shard, max_bytes, wanted))
    if root is None:
        drafts = _keep_wanted(reader_of(one).read_drafts(one, shard, max_bytes), wanted)
        return (draft.map(lambda whole: Draft(reject_left_out(whole.record))) for draft in drafts)
    located, places = (
        _with_locations(shard, root),
        None if wanted is None else frozenset(map(root.place, wanted)),
    )
    drafts = _select(one, located, _keep_wanted(_read_listed(one, located, max_bytes), places))
    if isinstance(one, kinds.TableSource) and fetch_of(one):
        drafts = add_downloads(drafts, located, root, wanted)
    drafts = tolerate_changes(drafts, _find_record_type(one), located, root, is_whole=wanted is None)
    return (_with_names(draft, root) for draft in drafts)


def _read_listed(source: OneSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts or links in a located shard's files, up to the source's `limit`."""
    assert isinstance(source, Listed)
    reader: Any = reader_of(source)
    drafts = (
        map(Draft, reader.links(source, shard))
        if isinstance(source, UrlSource)
        else reader.read_drafts(source, shard, max_bytes)
    )
    return islice(drafts, source.limit and (shard.records or get_cut(shard) or source.limit))


def _keep_wanted(drafts: Iterator[Draft], wanted: frozenset[str] | None) -> Iterator[Draft]:
    return drafts if wanted is None else (draft for draft in drafts if draft.record.source in wanted)


def _draft_links(source: OneSource, shard: Shard) -> Iterator[Draft]:
    """Yield a draft for each link of a located shard. A record without URLs gets one link without a URL."""
    drafts = _select(source, shard, _read_listed(source, shard, 0))
    if not isinstance(source, kinds.TableSource):
        yield from drafts
        return
    for draft in drafts:
        urls, record = list_urls(draft), draft.record
        metadata = canonical({"urls": urls}) if urls else None
        links: list[str | None] = [*urls] or [None]
        for url in links:
            yield Draft(cast(Any, Link(record.source, url, describe_text(record), metadata=metadata)))


def _select(source: OneSource, shard: Shard, drafts: Iterator[Draft]) -> Iterator[Draft]:
    """Give each draft its split and clean its captions, and reject the drafts that the source leaves out."""
    assert isinstance(source, Listed)
    selector = RowSelector(source, shard)

    def select(draft: Draft) -> Draft:
        record = _without_marks(reject_left_out(selector.select(draft.record)))
        # The media of a test record are loaded, so that curation can look for copies in the training data.
        is_loaded = not record.reason or (record.reason == REASONS[TEST] and not list_urls(draft))
        return Draft(record, draft.media, draft.view) if is_loaded else Draft(record)

    return (draft.map(select) for draft in drafts)


def _count_requests(source: Source, shard: Shard) -> int:
    """Return how many of a shard's drafts are worked on at once. A store needs a request for each file."""
    root, kind = root_of_part(source, shard.part), _find_record_type(part_of(source, shard.part))
    # Texts name no files, and the downloads of pages must be read in order.
    return (
        storage._REQUESTS
        if root and storage.is_remote(root.folder) and kind not in (PageRecord, TextRecord)
        else 0
    )


def _weigh(draft: Draft) -> Load:
    return Load(1, sum(map(count_bytes, draft.files or draft.media)))


def _load(draft: Draft, max_bytes: int) -> AnyRecord:
    record = load_record(draft, max_bytes)
    return parse_rendered_chat(record, max_bytes) if isinstance(record, TextRecord) else record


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


def _with_names(draft: Draft, root: Root) -> Draft:
    """Return a draft with the locations in its record's `source`, `detail` and `group` converted to names."""
    record, finish = draft.record, draft.finish
    named: dict[str, str] = {"source": root.name(record.source)}
    if record.detail is not None:
        named["detail"] = root.names_in(record.detail)
    if isinstance(record, _CAPTIONED) and record.group is not None:
        named["group"] = root.name(record.group)
    later = (lambda: _with_names(finish(), root)) if finish else None
    return Draft(record.with_fields(**named), draft.media, draft.view, later, draft.files)


def _find_record_type(source: OneSource) -> type[AnyRecord]:
    """Return the class of the records in a source's files."""
    if isinstance(source, kinds.OneText):
        return TextRecord
    if isinstance(source, kinds.OneVideo):
        return VideoRecord
    if isinstance(source, kinds.OneEdit):
        return EditRecord
    if isinstance(source, kinds.OneUnderstanding):
        return DialogueRecord
    return PageRecord if isinstance(source, kinds.OneWeb) else Record
