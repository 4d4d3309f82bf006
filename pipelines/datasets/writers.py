"""Write a dataset export as an image folder, as WebDataset tars or as Parquet files.

Every writer is deterministic: the same records give the same bytes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.pipelines.datasets.records import ExportedImage, Records
from nextscale.pipelines.datasets.rows import build_schema

IMAGES, METADATA, DATA = "images", "metadata.jsonl", "data"

_SHARD_BYTES, _GROUP_BYTES = 500 << 20, 32 << 20


def write_imagefolder(folder: Path, records: Records) -> None:
    """Write each image to its own file in `images/`, and its columns to one line of `metadata.jsonl`.

    A dataset with a validation split gets a folder for each split in `images/`, with its own
    `metadata.jsonl`.
    """
    has_splits = records.has_validation_images()
    for split in records.iter_splits():
        top, prefix = (folder / IMAGES / split, "") if has_splits else (folder, f"{IMAGES}/")
        (top / prefix).mkdir(parents=True)
        with (top / METADATA).open("w", encoding="utf-8") as metadata:
            for one in records.read(split=split):
                path = f"{prefix}{one.key}.{one.suffix}"
                (top / path).write_bytes(one.data)
                print(json.dumps({"file_name": path} | one.columns), file=metadata)


def write_webdataset(folder: Path, records: Records) -> None:
    """Write the records as WebDataset tars, with an image, a `.txt` caption and a `.json` for each key.

    All images get the same format, because `datasets` needs a single file extension.
    """
    import webdataset  # This import loads torch.

    def read_images(split: str) -> Iterator[tuple[ExportedImage, int]]:
        return ((one, len(one.data)) for one in records.read(one_format=True, split=split))

    for path, shard in _shards(folder, "tar", records, read_images):
        with path.open("wb") as file, webdataset.TarWriter(file, mtime=0) as tar:
            for one, _ in shard:
                columns = dict(one.columns)
                tar.write(
                    {"__key__": one.key, one.suffix: one.data, "txt": columns.pop("text"), "json": columns}
                )


def write_parquet(folder: Path, records: Records) -> None:
    """Write the records as Parquet files with embedded images, in the layout of Hugging Face `datasets`."""
    schema = build_schema(records.family)
    for path, shard in _shards(folder, "parquet", records, records.read_rows):
        with pq.ParquetWriter(path, schema) as writer:
            for group in _parts(shard, _GROUP_BYTES):
                writer.write_table(pa.Table.from_pylist([row for row, _ in group], schema))


WRITERS: dict[str, Callable[[Path, Records], None]] = {
    "imagefolder": write_imagefolder,
    "webdataset": write_webdataset,
    "parquet": write_parquet,
}


def _shards[Item](
    folder: Path, suffix: str, records: Records, read: Callable[[str], Iterable[tuple[Item, int]]]
) -> Iterator[tuple[Path, Iterator[tuple[Item, int]]]]:
    """Yield the path and the items of each file to write. `read` returns the items of a split."""
    (folder / DATA).mkdir()
    for split in records.iter_splits():
        for number, part in enumerate(_parts(read(split), _SHARD_BYTES)):
            yield folder / DATA / f"{split}-{number:05d}.{suffix}", part


def _parts[Item](records: Iterable[tuple[Item, int]], size: int) -> Iterator[Iterator[tuple[Item, int]]]:
    """Split pairs of a record and its size lazily into consecutive groups of about `size` bytes."""
    total = 0

    def number(pair: tuple[Item, int]) -> int:
        nonlocal total
        total += pair[1]
        return total // size

    return (part for _, part in groupby(records, number))
