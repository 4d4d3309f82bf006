"""Write one dataset with splits in many layouts, and read back the split of each record."""

import csv
import io
import json
import tarfile
import zipfile

import pyarrow as pa
import pyarrow.parquet as pq
from PIL import Image
from pydantic import TypeAdapter
from tests.jobs.ingest.sources.listed_files import lines, put

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import describe_text
from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import Sources

KEYWORDS = {
    "train": ["train", "training"],
    "validation": ["validation", "valid", "dev", "val"],
    "test": ["test", "testing", "eval", "evaluation"],
}
FORMS = ["{}", "{}2017", "{}_set", "seg_{}", "my-{}-data", "{} 1", "v2.{}"]


def image(seed):
    buffer = io.BytesIO()
    Image.new("RGB", (8, 8), (seed % 256, seed // 256, 9)).save(buffer, "PNG")
    return buffer.getvalue()


def parquet(rows):
    buffer = io.BytesIO()
    pq.write_table(pa.Table.from_pylist(rows), buffer)
    return buffer.getvalue()


def table(rows):
    text = io.StringIO()
    csv.writer(text).writerows([rows[0], *(row.values() for row in rows)])
    return text.getvalue()


def tar(members):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name, data in members.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            archive.addfile(header, io.BytesIO(data))
    return buffer.getvalue()


def zipped(members):
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data in members.items():
            archive.writestr(name, data)
    return buffer.getvalue()


def card(*configs):
    return f"---\nconfigs: {json.dumps(configs)}\n---\n# A dataset\n"


def _texts(ids):
    return [{"text": f"record {one}"} for one in ids]


def _captioned(prefix, ids):
    pairs = ({f"{prefix}{one}.png": image(one), f"{prefix}{one}.txt": b"record %d" % one} for one in ids)
    return {name: data for pair in pairs for name, data in pair.items()}


def _listed(folder, ids):
    rows = [{"file_name": f"{one}.png", "text": f"record {one}"} for one in ids]
    return {f"{folder}/metadata.csv": table(rows)} | {f"{folder}/{one}.png": image(one) for one in ids}


_TEXTS = ("text", {"kind": "table", "columns": {"text": "text"}})

LAYOUTS = {
    "imagefolder": ("t2i", {"kind": "folder"}, _listed),
    "nested imagefolder": ("t2i", {"kind": "folder"}, lambda name, ids: _listed(f"data/{name}", ids)),
    "tars by name": (
        "t2i",
        {"kind": "webdataset"},
        lambda name, ids: {f"{name}-0.tar": tar(_captioned("", ids))},
    ),
    "tars in folders": (
        "t2i",
        {"kind": "webdataset"},
        lambda name, ids: {f"{name}/0.tar": tar(_captioned("", ids))},
    ),
    "jsonl by name": ("text", {"kind": "jsonl"}, lambda name, ids: {f"{name}.jsonl": lines(_texts(ids))}),
    "csv by name": (
        *_TEXTS,
        lambda name, ids: {f"tables/{name}.csv": table([r | {"n": 1} for r in _texts(ids)])},
    ),
    "parquet in folders": (
        *_TEXTS,
        lambda name, ids: {f"{name}/{one}.parquet": parquet(_texts([one])) for one in ids},
    ),
    "megamath": ("text", {"kind": "megamath"}, lambda name, ids: {f"{name}.parquet": parquet(_texts(ids))}),
}
"""The family, the source and a function that returns the files of one split, for each layout."""


def parse_source(family, folder, **settings):
    sources = TypeAdapter(Sources).validate_python({family: {"uri": str(folder), **settings}})
    return getattr(sources, family)


def read_all(family, folder, **settings):
    source = parse_source(family, folder, **settings)
    return [one for shard in list_shards(family, source) for one in read_records(source, shard, 1 << 20)]


def fates(family, folder, files=None, by=lambda record: record.source, **settings):
    """Write the files, and return each record's reason, or else its split, or else `train`."""
    put(folder, files or {})
    return {by(one): one.reason or one.split or "train" for one in read_all(family, folder, **settings)}


def fates_by_text(family, folder, files=None, **settings):
    return fates(family, folder, files, describe_text, **settings)
