"""List and read the published datasets of web pages, which have a page per row and its images as URLs.

OmniCorpus-CC and OBELICS have the parallel lists `images` and `texts`, of which one is null at each position.
Other tables of this form may name the lists differently, and may give their images by path or as bytes.
MMC4 has a page's sentences in `text_list`, and matches each entry of `image_info` to one of them. The image
is placed after that sentence, so that the model generates it from its description.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice
from typing import Any

from nextscale.infra.files import storage
from nextscale.infra.files.git_lfs import refuse_pointers
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import PageRecord, canonical
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.fetched import PageLinks
from nextscale.jobs.ingest.sources.layouts.paths import Finder, PathError, Tree
from nextscale.jobs.ingest.sources.listings.entries import facts_of, with_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import as_media, cell, is_url, parse_nested
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.pages.drafts import DraftBuilder, PageDraft, PageError
from nextscale.jobs.ingest.sources.pages.loading import PageLoader, format_path_key
from nextscale.jobs.ingest.sources.settings import Mmc4Source, PageTableSource
from nextscale.jobs.ingest.sources.shards import Shard, in_parts
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.table_reader import (
    FIRST_ROWS,
    TableRow,
    first_rows,
    is_any_table,
    iter_shard,
    iter_table,
    split_table,
)
from nextscale.jobs.ingest.sources.tabular.parallel_columns import USUAL_COLUMNS, find_parallel_columns
from nextscale.jobs.ingest.sources.tabular.values import json_value
from nextscale.jobs.ingest.sources.text_files.json_lines import is_zipped_json

WANTED = "Parquet or JSON files with pages"

_SAMPLE_ROWS = 20
_OBELICS_SEPARATOR = "END_OF_DOCUMENT_TOKEN_TO_BE_REPLACED"
"""The placeholder with which OBELICS separates the stories of one page."""


def list_shards(source: PageTableSource, files: Sequence[FileInfo]) -> Listing:
    """Split every table that has the dataset's columns into shards of `shard_records` pages."""
    listing, uris = Listing(ignored=find_copies(files)), {file.uri for file in files}
    zipped = {uri for uri in uris if is_zipped_json(uri) and uri[: -len(".zip")] not in uris}
    tables = [
        one for one in files if (is_any_table(one) or one.uri in zipped) and one.uri not in listing.ignored
    ]
    refuse_pointers(tables)
    usual = _list_columns(source)
    found = [file for file in tables if _has_columns(file, usual)]
    if not found and not isinstance(source, Mmc4Source):
        found = list(filter(None, map(_find_columns, tables)))
    lacking = {file.uri for file in tables} - {file.uri for file in found}
    listing.ignored |= dict.fromkeys(lacking, "a table without the columns {!r} and {!r}".format(*usual))
    images = [] if isinstance(source, Mmc4Source) else [one for one in files if split(one.uri)[1] in PICTURES]
    tree = Tree(storage.absolute(source.uri).rstrip("/"), images) if images else None
    for file in found:
        for start, count, own in _split_with_images(source, file, tree):
            listing.append(Shard(f"{len(listing):06d}", (file, *own), count, start))
    return listing


def read_drafts(source: PageTableSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield a draft for each page of a shard. Finishing it loads the page's images, of `max_bytes` each."""
    pages = (
        (Draft(PageRecord(row.place)), partial(_parse, source, shard, row))
        for row in _iter_rows(source, shard)
    )
    return PageLoader(source, shard, max_bytes).defer(pages)


def links(source: PageTableSource, shard: Shard) -> Iterator[PageLinks]:
    """Yield the URLs to download for each page of a shard."""
    return map(
        PageLoader(source, shard).list_links, map(partial(_parse, source, shard), _iter_rows(source, shard))
    )


def _list_columns(source: PageTableSource, table: FileInfo | None = None) -> tuple[str, str]:
    """Return the names of the columns of texts and of images, in a listed table or else in the dataset."""
    if table and (found := facts_of(table).get("parallel_lists")):
        return found[0], found[1]
    return ("text_list", "image_info") if isinstance(source, Mmc4Source) else USUAL_COLUMNS


def _has_columns(table: FileInfo, columns: Sequence[str]) -> bool:
    """Return whether a table has some columns, or is too damaged to tell."""
    rows = first_rows(table)
    return any(row.cells.keys() >= {*columns} or row.reason in ("not_parquet", "damaged") for row in rows)


def _find_columns(table: FileInfo) -> FileInfo | None:
    """Return a table with the names of its parallel lists among its facts, or None if it has none."""
    found = find_parallel_columns([row.cells for row in islice(iter_table(table.uri), _SAMPLE_ROWS)])
    return with_facts(table, parallel_lists=list(found)) if found else None


def _split_with_images(
    source: PageTableSource, table: FileInfo, tree: Tree | None
) -> Iterator[tuple[int, int, list[FileInfo]]]:
    """Yield the start, the number of rows and the image files of each shard of a table.

    The rows are only searched for paths if the source has image files, and the first rows name any.
    """
    column = _list_columns(source, table)[1]

    def iter_paths() -> Iterator[tuple[TableRow, list[str]]]:
        for row in iter_table(table.uri, with_bytes=False):
            images = as_media(row.cells.get(column))
            yield row, [one for one in images if isinstance(one, str) and not is_url(one)]

    sample = [path for _, own in islice(iter_paths(), FIRST_ROWS) for path in own] if tree else []
    if not (tree and sample):
        yield from ((start, count, []) for start, count in split_table(table, source.shard_records))
        return
    finder = Finder(tree, table, sample, stays_below=False)
    for part in in_parts(iter_paths(), source.shard_records, lambda one: one[0].start):
        keys = defaultdict[FileInfo, set[str]](set)
        for row, path in ((row, path) for row, own in part for path in own):
            with suppress(PathError):
                keys[finder.find(path)].add(format_path_key(row.place[len(tree.root) + 1 :], path))
        yield part[0][0].start, len(part), [with_facts(one, paths=sorted(own)) for one, own in keys.items()]


def _iter_rows(source: PageTableSource, shard: Shard) -> Iterator[TableRow]:
    return iter_shard(shard.files[0], shard.start, source.shard_records)


def _parse(source: PageTableSource, shard: Shard, row: TableRow) -> PageDraft:
    if row.reason:
        return PageDraft.refuse(row.place, row.reason, row.detail)
    try:
        return _draft(source, row, _list_columns(source, shard.files[0]))
    except PageError as error:
        return PageDraft.refuse(row.place, error.reason, error.detail)


def _draft(source: PageTableSource, row: TableRow, columns: tuple[str, str]) -> PageDraft:
    page = DraftBuilder()
    texts, images = (parse_nested(row.cells.get(name)) for name in columns)
    if not isinstance(texts, list) or not isinstance(images, list):
        raise PageError("bad_page", "{!r} and {!r} must be lists".format(*columns))
    if not all(isinstance(text, str | None) for text in texts):
        raise PageError("bad_page", f"{columns[0]!r} must hold texts")
    (_add_matched if isinstance(source, Mmc4Source) else _add_parallel)(page, texts, images)
    general = parse_nested(row.cells.get("general_metadata"))
    others = {name: value for name, value in row.cells.items() if not name.endswith("metadata")}
    others |= general if isinstance(general, dict) else {}
    metadata = {name: value for name, value in others.items() if not isinstance(value, list | None)}
    draft = page.build(row.place, canonical(json_value(metadata)))
    return replace(draft, record=replace(draft.record, cells=row.cells))


def _add_parallel(page: DraftBuilder, texts: list[str | None], images: list[Any]) -> None:
    if len(texts) != len(images):
        raise PageError("bad_page", f"{len(texts)} entries in 'texts', but {len(images)} in 'images'")
    for text, image in zip(texts, as_media(images), strict=True):
        for part in (text or "").split(_OBELICS_SEPARATOR):
            page.add_text(part.strip())
            page.separate("\n\n")
        if image:
            page.add_image((image,))


def _add_matched(page: DraftBuilder, sentences: list[str | None], images: list[Any]) -> None:
    after = defaultdict[int, list[str]](list)
    for image in images:
        url, index = str(cell(image, "raw_url") or ""), cell(image, "matched_text_index")
        if type(index) is int and 0 <= index < len(sentences):
            after[index].append(url)
        else:
            page.add_image((url,), "no_position")
    for index, sentence in enumerate(sentences):
        page.add_text((sentence or "").strip())
        page.separate(" ")
        for url in after[index]:
            page.add_image((url,))
