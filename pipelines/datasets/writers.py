"""Write a dataset export as an image folder, as WebDataset tars or as Parquet files.

Every writer is deterministic: the same records give the same bytes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator
from itertools import count, groupby
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from nextscale.pipelines.datasets.records import ExportedImage, Records

IMAGES, METADATA, DATA = "images", "metadata.jsonl", "data"

_SHARD_BYTES, _GROUP_BYTES = 500 << 20, 32 << 20

_COLUMNS = dict.fromkeys(("text", "source", "topic"), "string") | {"width": "int32", "height": "int32"}
_COLUMNS |= dict.fromkeys(("license", "author", "origin"), "string")
_FEATURES = {"image": {"_type": "Image"}} | {
    name: {"_type": "Value", "dtype": kind} for name, kind in _COLUMNS.items()
}
_SCHEMA = pa.schema(
    [("image", pa.struct([("bytes", pa.binary()), ("path", pa.string())])), *_COLUMNS.items()],
    # Without this metadata, `datasets` does not decode the images.
    {"huggingface": json.dumps({"info": {"features": _FEATURES}})},
)


def write_imagefolder(folder: Path, records: Records) -> None:
    """Write each image to its own file in `images/`, and its columns to one line of `metadata.jsonl`."""
    (folder / IMAGES).mkdir()
    with (folder / METADATA).open("w", encoding="utf-8") as metadata:
        for one in records.read():
            path = f"{IMAGES}/{one.key}.{one.suffix}"
            (folder / path).write_bytes(one.data)
            print(json.dumps({"file_name": path} | one.columns), file=metadata)


def write_webdataset(folder: Path, records: Records) -> None:
    """Write the records as WebDataset tars, with an image, a `.txt` caption and a `.json` for each key.

    All images get the same format, because `datasets` needs a single file extension.
    """
    import webdataset  # This import loads torch.

    for path, shard in _shards(folder, "tar", records.read(one_format=True)):
        with path.open("wb") as file, webdataset.TarWriter(file, mtime=0) as tar:
            for one in shard:
                columns = dict(one.columns)
                tar.write(
                    {"__key__": one.key, one.suffix: one.data, "txt": columns.pop("text"), "json": columns}
                )


def write_parquet(folder: Path, records: Records) -> None:
    """Write the records as Parquet files with embedded images, in the layout of Hugging Face `datasets`."""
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
    folder: Path, suffix: str, records: Iterable[ExportedImage]
) -> Iterator[tuple[Path, Iterator[ExportedImage]]]:
    (folder / DATA).mkdir()
    paths = (folder / DATA / f"train-{number:05d}.{suffix}" for number in count())
    return zip(paths, _parts(records, _SHARD_BYTES), strict=False)


def _parts(records: Iterable[ExportedImage], size: int) -> Iterator[Iterator[ExportedImage]]:
    """Split the records lazily into consecutive groups of about `size` bytes of image data."""
    total = 0

    def number(one: ExportedImage) -> int:
        nonlocal total
        total += len(one.data)
        return total // size

    return (part for _, part in groupby(records, number))
