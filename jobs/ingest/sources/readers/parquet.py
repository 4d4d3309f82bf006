"""Read images, dialogues or texts from Parquet or Arrow files, with one record per row.

These schemas are supported:

- Any schema with images and captions. An image is plain bytes, or a struct with `bytes` or `path` as in
  Hugging Face datasets. Other columns are kept as metadata.
- CommonCatalog has image bytes in `jpg` and machine-written captions in `blip2_caption`. All other columns,
  such as the licence, author and URL of each image, are kept as metadata.
- In LLaVA-OneVision, `image` is a struct with `bytes`, or null for dialogues without an image.
  `conversations` is a list of structs with `from` (`human` or `gpt`) and `value`, in which `<image>` marks
  the position of the image. `data_source` is the subset. `llava_json` reads the subsets that are not in
  Parquet.
- MegaMath has the column `text`, except in the files of `megamath-code`.
- Triplets of image, instruction and reasoning are read like any schema. The instruction is the caption, and
  the reasoning is kept as metadata, like all other columns.

Rows are read in small batches, so memory use does not depend on the file size.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import groupby
from typing import Any

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.classes import name_class
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.drafts import draft_dialogue, draft_records
from nextscale.jobs.ingest.sources.mapped.media import NamedFiles, resolve_row
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.published import llava_json
from nextscale.jobs.ingest.sources.readers.jsonl import find_named
from nextscale.jobs.ingest.sources.selection.conditions import read_class_names
from nextscale.jobs.ingest.sources.selection.rows import RowSelector
from nextscale.jobs.ingest.sources.settings import (
    Columns,
    CommonCatalogSource,
    LlavaOneVisionSource,
    MegaMathSource,
    ParquetSource,
    TextColumns,
    TripletParquetSource,
)
from nextscale.jobs.ingest.sources.shards import NAMES_FILES, Shard
from nextscale.jobs.ingest.sources.table_copies import columnar_files, find_copies
from nextscale.jobs.ingest.sources.table_reader import TableRow, iter_table
from nextscale.jobs.ingest.sources.tabular.arrow_files import is_arrow
from nextscale.jobs.ingest.sources.tabular.columnar import Column, count_rows, is_columnar, read_schema
from nextscale.jobs.ingest.sources.tabular.columns import column_key, find_column
from nextscale.jobs.ingest.sources.tabular.url_columns import (
    SAMPLE_ROWS,
    guess_caption_column,
    only_candidate,
)
from nextscale.jobs.ingest.sources.tabular.values import (
    caption_in,
    holds_captions,
    holds_pictures,
    holds_text,
    is_list,
    is_text,
    metadata_json,
)

WANTED = ".parquet files"

_IMAGE_NAMES = ("image", "img", "jpg", "jpeg", "png", "webp", "imagebytes", "bytes")

_MAPPINGS: dict[type, Columns] = {
    LlavaOneVisionSource: llava_json.COLUMNS,
    MegaMathSource: TextColumns(text="text"),
}

AnyTable = ParquetSource | CommonCatalogSource | LlavaOneVisionSource | MegaMathSource


def list_shards(source: AnyTable, files: Sequence[FileInfo]) -> Listing:
    """Return one shard per Parquet file. Only CommonCatalog's shards have their records counted.

    Raises:
        UserError: the columns of the first file are ambiguous.
    """
    tables, listing = columnar_files(files), Listing()
    if isinstance(source, ParquetSource) and (others := _beside_arrow(tables)):
        tables, listing.ignored = [one for one in tables if one.uri not in others], others
    if isinstance(source, LlavaOneVisionSource):
        listing = llava_json.list_shards(source.uri, files)
    elif isinstance(source, MegaMathSource):
        listing.ignored = _without_text(tables)
    elif isinstance(source, ParquetSource) and tables:
        found = _picture_columns(source, tables[0])
        if found != (source.image_column, source.caption_column):
            captions = f"captions in column {found[1]!r}" if found[1] else "no column of captions"
            listing.notes.append(f"images in column {found[0]!r}, {captions}")
    listing.ignored |= find_copies(file for file in files if is_columnar(file.uri))
    counted = isinstance(source, CommonCatalogSource)
    used = (file for file in tables if file.uri not in listing.ignored)
    shards = [*(Shard("", (file,), count_rows(file) if counted else 0) for file in used), *listing]
    if isinstance(source, ParquetSource) and shards:
        _with_images(source, shards, files, listing)
    listing[:] = [replace(shard, name=f"{number:06d}") for number, shard in enumerate(shards)]
    return listing


def read_drafts(source: AnyTable, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield a draft per row of the shard. Rows lost to damage have the reason `not_parquet`.

    Raises:
        UserError: a column is missing or has the wrong type.
    """
    if not is_columnar((file := shard.files[0]).uri):
        return llava_json.read_drafts(source.uri, shard, max_bytes)
    columns = _columns(source, file)
    others = (
        not isinstance(source, MegaMathSource)
        or bool(source.splits)
        or RowSelector(source, shard).needs_cells
    )
    rows = iter_table(file.uri, shard.start, shard.records or None, required=columns, others=others)
    if isinstance(source, MegaMathSource | LlavaOneVisionSource):
        return (_map_row(source, row, max_bytes) for row in rows)
    labels = ("", []) if columns[1:] else _find_labels(file)
    return (_draft_image(row, [one.name for one in columns[:2]], labels, source.uri) for row in rows)


def _find_labels(file: FileInfo) -> tuple[str, list[Any]]:
    """Return a table's first column of class numbers and the names of its classes, which may be none."""
    schema = read_schema(file)
    found = ((one, read_class_names(schema, one)) for one in (schema.names if schema else ()))
    return next((pair for pair in found if pair[1]), ("", []))


def _beside_arrow(tables: Sequence[FileInfo]) -> dict[str, str]:
    """Return the Parquet files without images beside a saved dataset, each with the reason to ignore it."""
    others = [file for file in tables if not is_arrow(file.uri)]
    schemas = ((file, read_schema(file)) for file in others if len(others) < len(tables))
    plain = (file.uri for file, schema in schemas if schema and not any(map(holds_pictures, schema.types)))
    return dict.fromkeys(plain, "a table without images, beside the Arrow files of a dataset")


def _without_text(tables: Sequence[FileInfo]) -> dict[str, str]:
    """Return the MegaMath files that lack the column `text`, each with the reason to ignore it.

    Nothing is ignored if all files lack the column. A folder is only searched if its first file lacks it.
    """

    def lacks_text(file: FileInfo) -> bool:
        return (schema := read_schema(file)) is not None and "text" not in schema.names

    folders = (list(files) for _, files in groupby(tables, lambda file: file.uri.rpartition("/")[0]))
    found = [file.uri for files in folders if lacks_text(files[0]) for file in filter(lacks_text, files)]
    reason = "no column `text`; megamath-code only refers to code in other repositories"
    return dict.fromkeys(found, reason) if len(found) < len(tables) else {}


def _picture_columns(source: ParquetSource, file: FileInfo) -> tuple[str, str]:
    """Return the names of a Parquet file's image column and caption column, which is empty if it has none.

    The configured names match in any spelling. A column is guessed if its default name is not found.
    """
    schema = read_schema(file)
    if schema is None:
        return source.image_column, source.caption_column
    image = find_column(schema.names, [source.image_column], file.uri)
    caption = find_column(schema.names, [source.caption_column], file.uri)
    if image is None and source.image_column == "image":
        found = [field.name for field in schema if holds_pictures(field.type)]
        named = [name for name in found if column_key(name) in _IMAGE_NAMES]
        image = only_candidate(named or found, "images", "image_column", file.uri)
    if (
        caption is None
        and source.caption_column == "caption"
        and not isinstance(source, TripletParquetSource)
    ):
        columns = [
            Column(field.name) for field in schema if holds_captions(field.type) and field.name != image
        ]
        rows = iter_table(file.uri, count=SAMPLE_ROWS, required=columns, others=False)
        sample = [{name: caption_in(one)[0] for name, one in row.cells.items()} for row in rows if row.cells]
        caption = guess_caption_column(sample, image or "", file.uri)
        return image or source.image_column, caption or ""
    return image or source.image_column, caption or source.caption_column


def _columns(source: AnyTable, file: FileInfo) -> list[Column]:
    if isinstance(source, MegaMathSource):
        return [Column("text", "text", holds_text)]
    if isinstance(source, LlavaOneVisionSource):
        return [
            Column("image", "structs with `bytes`", _holds_picture_structs),
            Column("conversations", "lists of turns", _holds_turns),
            Column("data_source", "text", holds_text),
        ]
    picture, caption = "jpg", "blip2_caption"
    if isinstance(source, ParquetSource):
        picture, caption = _picture_columns(source, file)
    columns = [Column(picture, "image bytes", holds_pictures)]
    columns += [Column(caption, "text", holds_captions)] if caption else []
    if isinstance(source, TripletParquetSource):
        columns.append(Column(source.reasoning_column, "text", _holds_strings))
    return columns


def _holds_strings(type_: pa.DataType) -> bool:
    """Return whether an Arrow type holds strings or only nulls. Bytes could not be kept as metadata."""
    return is_text(type_) or bool(pa.types.is_null(type_))


def _holds_picture_structs(type_: pa.DataType) -> bool:
    return bool(pa.types.is_null(type_)) or (pa.types.is_struct(type_) and holds_pictures(type_))


def _holds_turns(type_: pa.DataType) -> bool:
    turn = type_.value_type if is_list(type_) else type_
    return bool(pa.types.is_struct(turn)) and all(
        turn.get_field_index(name) >= 0 and is_text(turn.field(name).type) for name in ("from", "value")
    )


def _draft_image(row: TableRow, columns: Sequence[str], labels: tuple[str, list[Any]], root: str) -> Draft:
    """Build the draft of a row from its columns of images and of captions, and from its class label."""
    if row.reason:
        return Draft(Record(row.place, reason=row.reason, detail=row.detail))
    (image, path), caption = (
        _parse_image(row.cells[columns[0]]),
        row.cells[columns[1]] if columns[1:] else None,
    )
    metadata = name_class(metadata_json(row.cells, columns), row.cells.get(labels[0]), labels[1])
    record = Record(row.place, None, *caption_in(caption), metadata=metadata)
    if image is not None:
        return Draft(record, (image,))
    if not path:
        return Draft(record).reject("no_image", "the row has no image")
    root = storage.absolute(root).rstrip("/")

    def find_file() -> Draft:
        for folder in dict.fromkeys([row.place.rpartition("#")[0].rpartition("/")[0], root]):
            if getattr(file := find_named(root, folder, path), "reason", None) != "missing_file":
                break
        return Draft(record, (file,))

    return Draft(record, finish=find_file)


def _parse_image(cell: Any) -> tuple[bytes | None, str | None]:
    """Return the bytes and the path in a cell. Hugging Face `datasets` may save only an image's path."""
    return (cell["bytes"], caption_in(cell.get("path"))[0]) if isinstance(cell, dict) else (cell, None)


def _with_images(
    source: ParquetSource, shards: list[Shard], files: Sequence[FileInfo], listing: Listing
) -> None:
    """Hash the source's image files into each Parquet file's version, if the rows refer to images by path.

    A changed image then changes the listing. `shards` is updated in place, and the images are marked as used
    in `listing`.
    """
    images = [file for file in files if split(file.uri)[1] in PICTURES]
    first = shards[0].files[0]
    if not images or read_schema(first) is None:
        return
    column = _columns(source, first)[0]
    rows = iter_table(first.uri, count=16, required=[column], others=False)
    if any(
        image is None and path for image, path in (_parse_image(row.cells.get(column.name)) for row in rows)
    ):
        listing.companions |= {file.uri for file in images}
        state = digest([(file.uri.rpartition("/")[2], file.bytes, file.version) for file in images])
        for number, (file,) in enumerate(shard.files for shard in shards):
            shards[number] = replace(
                shards[number], files=(replace(file, version=NAMES_FILES + digest([file.version, state])),)
            )


def _map_row(source: LlavaOneVisionSource | MegaMathSource, row: TableRow, max_bytes: int) -> Draft:
    """Build the draft of a row as `kind: table` would with the dataset's mapping of columns."""
    if isinstance(source, MegaMathSource) or row.reason:
        (draft,) = draft_records(row, _MAPPINGS[type(source)], "")
    else:
        draft = draft_dialogue(row, llava_json.COLUMNS, null_is_text=True)
    return resolve_row(draft, row, NamedFiles(source.uri, ()), max_bytes)
