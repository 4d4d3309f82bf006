"""Read the Parquet URL lists of Megalith-10M, Re-LAION, COYO-700M and OmniCorpus-CC.

`url_tables` reads lists of any other schema or format.

A raw shard is a range of a file's rows, whose links are then downloaded. The download job writes new shards
that consist of tars, from which the images are read. All columns except the caption are kept as metadata.

In OmniCorpus-CC, each row is a web page with the parallel lists `images`, `texts` and `metadata`. Each
position holds either an image's URL or a text, and the other list has null there. Each URL is a record, and
its group is the page. The dataset has no captions, so the text right before an image, or else right after it,
is used as its caption.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import canonical
from nextscale.jobs.ingest.sources.fetched import Link
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.readers import url_tables
from nextscale.jobs.ingest.sources.settings import (
    CoyoSource,
    MegalithSource,
    OmniCorpusSource,
    ReLaionSource,
    UrlListSource,
    UrlSource,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_copies import columnar_files, find_copies
from nextscale.jobs.ingest.sources.table_reader import iter_table, split_table
from nextscale.jobs.ingest.sources.tabular.columnar import Column, count_rows, is_columnar, read_schema
from nextscale.jobs.ingest.sources.tabular.columns import find_column
from nextscale.jobs.ingest.sources.tabular.values import (
    caption_in,
    holds_captions,
    holds_text,
    holds_texts,
    json_value,
    metadata_json,
)
from nextscale.jobs.ingest.sources.text_files.delimited import is_table

WANTED = ".parquet files"

_CAPTIONS: dict[type[UrlSource], tuple[str, ...]] = {
    ReLaionSource: ("caption", "text"),
    CoyoSource: ("text", "caption"),
}
"""The candidate caption columns of each dataset, in order of preference.

They match in any spelling, because LAION-400M has `URL` and `TEXT`.
"""


def list_shards(source: UrlSource, files: Sequence[FileInfo]) -> Listing:
    """Split the URL lists into shards of `shard_records` rows.

    A file whose rows cannot be counted becomes one shard with one unusable record. Shards of web pages have
    no record count, because their number of images is unknown until they are read.
    """
    if isinstance(source, UrlListSource):
        return url_tables.list_shards(source, files)
    others = {file.uri: "not Parquet; `kind: urls` reads it" for file in files if is_table(file.uri)}
    shards = Listing(ignored=others | find_copies(file for file in files if is_columnar(file.uri)))
    for file in columnar_files(files):
        for start, rows in split_table(file, source.shard_records):
            records = 0 if isinstance(source, OmniCorpusSource) else rows
            shards.append(Shard(f"{len(shards):06d}", (file,), records, start))
    return shards


def links(source: UrlSource, shard: Shard) -> Iterator[Link]:
    """Yield the links of a raw shard in row order. Each row lost to damage gives one `not_parquet` link.

    Raises:
        UserError: a column is missing, or has the wrong type.
    """
    if isinstance(source, UrlListSource):
        yield from url_tables.links(source, shard)
        return
    (file,) = shard.files
    if isinstance(source, OmniCorpusSource):
        columns = [Column(name, "lists of text", holds_texts) for name in ("images", "texts")]
        # If the file has become shorter since it was listed, at least one page is reported as lost.
        count = min(source.shard_records, max(1, count_rows(file) - shard.start))
    else:
        columns = _columns(source, file)
        count = shard.records
    for row in iter_table(file.uri, shard.start, count, required=columns):
        if row.reason:
            yield Link(row.place, reason=row.reason, detail=row.detail)
        elif isinstance(source, OmniCorpusSource):
            yield from _page(row.place, row.cells)
        else:
            yield _link(source, row.place, row.cells, columns)


def _columns(source: UrlSource, file: FileInfo) -> list[Column]:
    """Return the URL column of a file, followed by its caption column if the dataset has captions."""
    schema = read_schema(file)
    found = [] if schema is None else schema.names
    columns = [Column(find_column(found, ["url"], file.uri) or "url", "text", holds_text)]
    if names := _CAPTIONS.get(type(source)):
        columns.append(Column(find_column(found, names, file.uri) or names[0], "text", holds_captions))
    return columns


def _link(source: UrlSource, place: str, cells: Mapping[str, Any], columns: Sequence[Column]) -> Link:
    url_column, caption_column, *_ = (*(column.name for column in columns), "")
    caption, problem = caption_in(cells.get(caption_column))
    metadata = metadata_json(cells, {caption_column})
    url_columns = ("url_highres", url_column) if isinstance(source, MegalithSource) else (url_column,)
    if url := next(filter(None, (_as_text(cells.get(column)) for column in url_columns)), None):
        return Link(place, url, caption, problem, None, metadata)
    return Link(place, None, caption, problem, None, metadata, "no_url", "the row has no URL")


def _as_text(cell: Any) -> str | None:
    """Return the text in a cell, in which invalid UTF-8 is replaced."""
    data = cell.encode("utf-8", "surrogateescape") if isinstance(cell, str) else cell
    return data.decode("utf-8", "replace") if isinstance(data, bytes) else None


def _page(page: str, cells: Mapping[str, Any]) -> Iterator[Link]:
    said, urls = (list(map(_as_text, cells[name] or ())) for name in ("texts", "images"))
    general, about = (json_value(cells.get(name)) for name in ("general_metadata", "metadata"))
    for place, url in enumerate(urls):
        if url:
            metadata = {"url": url, "page": general, "picture": _at(about, place)}
            known = {name: value for name, value in metadata.items() if value is not None}
            caption = _at(said, place - 1) or _at(said, place + 1)
            yield Link(f"{page}/{place:04d}", url, caption, None, page, canonical(known))


def _at(values: Any, place: int) -> Any:
    return values[place] if isinstance(values, list) and 0 <= place < len(values) else None
