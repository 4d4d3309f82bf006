"""The formats of an export. Each writes the same records as the same bytes."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from itertools import count, groupby
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.pipelines.datasets.records import Exported, Records

IMAGES, METADATA, DATA = "images", "metadata.jsonl", "data"

_SHARD_BYTES, _GROUP_BYTES = 500 << 20, 32 << 20

_COLUMNS = dict.fromkeys(("text", "source", "topic"), "string") | {"width": "int32", "height": "int32"}
_COLUMNS |= dict.fromkeys(("license", "author", "origin"), "string")
_FEATURES = {"image": {"_type": "Image"}} | {
    name: {"_type": "Value", "dtype": kind} for name, kind in _COLUMNS.items()
}
_SCHEMA = pa.schema(
    [("image", pa.struct([("bytes", pa.binary()), ("path", pa.string())])), *_COLUMNS.items()],
    {"huggingface": json.dumps({"info": {"features": _FEATURES}})},  # or `datasets` decodes no image
)


def write_imagefolder(folder: Path, records: Records) -> None:
    """A file for each image, and a line for it in `metadata.jsonl`."""
    (folder / IMAGES).mkdir()
    with (folder / METADATA).open("w", encoding="utf-8") as metadata:
        for one in records.read():
            path = f"{IMAGES}/{one.key}.{one.suffix}"
            (folder / path).write_bytes(one.data)
            print(json.dumps({"file_name": path} | one.columns), file=metadata)


def write_webdataset(folder: Path, records: Records) -> None:
    """Tars with an image, a `.txt` and a `.json` for each key. `datasets` needs images of one extension."""
    import webdataset  # loads torch

    for path, shard in _shards(folder, "tar", records.read(one_format=True)):
        with path.open("wb") as file, webdataset.TarWriter(file, mtime=0) as tar:
            for one in shard:
                columns = dict(one.columns)
                tar.write(
                    {"__key__": one.key, one.suffix: one.data, "txt": columns.pop("text"), "json": columns}
                )


def write_parquet(folder: Path, records: Records) -> None:
    """Tables with the images in them, as `datasets` saves them."""
    for path, shard in _shards(folder, "parquet", records.read()):
        with pq.ParquetWriter(path, _SCHEMA) as writer:
            for group in _parts(shard, _GROUP_BYTES):
                rows = [
                    {"image": {"bytes": one.data, "path": f"{one.key}.{one.suffix}"}} | one.columns
                    for one in group
                ]
                writer.write_table(pa.Table.from_pylist(rows, _SCHEMA))


WRITERS: dict[str, Callable[[Path, Records], None]] = {
    "imagefolder": write_imagefolder,
    "webdataset": write_webdataset,
    "parquet": write_parquet,
}


def _shards(
    folder: Path, suffix: str, records: Iterable[Exported]
) -> Iterator[tuple[Path, Iterator[Exported]]]:
    (folder / DATA).mkdir()
    paths = (folder / DATA / f"train-{number:05d}.{suffix}" for number in count())
    return zip(paths, _parts(records, _SHARD_BYTES), strict=False)


def _parts(records: Iterable[Exported], size: int) -> Iterator[Iterator[Exported]]:
    """Runs of about so many bytes, which are not held in memory."""
    total = 0

    def number(one: Exported) -> int:
        nonlocal total
        total += len(one.data)
        return total // size

    return (part for _, part in groupby(records, number))
