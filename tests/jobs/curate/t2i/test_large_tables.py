"""A long table of images is split into work units, which changes neither its records nor the documents."""

from __future__ import annotations

import gzip
import io
import json
import random
from pathlib import Path
from typing import Any

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from curate.large_sources import import_here, list_in_home, split
from curate.t2i.chain import run_stages
from PIL import Image
from support import iter_documents

from nextscale.jobs.curate.catalogue import read_catalogue
from nextscale.jobs.curate.t2i.settings import T2ICuration
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import record_table
from nextscale.jobs.ingest.sources import settings as kinds
from nextscale.jobs.ingest.sources.listings.uncounted_records import lost_records
from nextscale.jobs.ingest.sources.read import read_records

MAX_BYTES = 10**6
TURNS = [{"from": "human", "value": "<image> What is it?"}, {"from": "gpt", "value": "Noise."}]
SOURCES: dict[str, tuple[str, type[kinds.Listed]]] = {
    "images.parquet": ("t2i", kinds.ParquetSource),
    "one-group.parquet": ("t2i", kinds.ParquetSource),
    "images.arrow": ("t2i", kinds.ParquetSource),
    "images.jsonl": ("t2i", kinds.JsonlSource),
    "images.jsonl.gz": ("t2i", kinds.JsonlSource),
    "catalog.parquet": ("t2i", kinds.CommonCatalogSource),
    "triplets.parquet": ("thinking", kinds.TripletParquetSource),
    "triplets.jsonl": ("thinking", kinds.TripletJsonlSource),
    "llava.parquet": ("understanding", kinds.LlavaOneVisionSource),
}


def encode_noise(seed: int) -> bytes:
    small = Image.frombytes("RGB", (40, 40), random.Random(seed).randbytes(4800))
    small.resize((320, 320), Image.Resampling.NEAREST).save(buffer := io.BytesIO(), "JPEG")
    return buffer.getvalue()


def write_source(folder: Path, name: str) -> Any:
    """Write 24 rows, among them a broken image, and two copies of the first rows at the end."""
    folder.mkdir()
    images = [encode_noise(n % 22) if n != 9 else b"broken" for n in range(24)]
    texts = ("caption", "blip2_caption", "instruction", "reasoning", "data_source")
    rows = [dict.fromkeys(texts, f"coloured noise of kind {n % 22}") for n in range(24)]
    if ".jsonl" in name:
        for n, image in enumerate(images):
            (folder / f"{n}.jpg").write_bytes(image)
        lines = [json.dumps(row | {"image": f"{n}.jpg"}) for n, row in enumerate(rows)]
        data = "\n".join([*lines[:5], "", "{broken", *lines[5:]]).encode()
        (folder / name).write_bytes(gzip.compress(data) if name.endswith(".gz") else data)
    else:
        more = ({"image": {"bytes": one}, "jpg": one, "conversations": TURNS} for one in images)
        table = pa.Table.from_pylist([row | own for row, own in zip(rows, more, strict=True)])
        if name.endswith(".arrow"):
            with pa.ipc.new_file(folder / name, table.schema) as writer:
                writer.write_table(table, 5)
        else:
            pq.write_table(table, folder / name, row_group_size=99 if "one-group" in name else 5)
    return SOURCES[name][1](uri=str(folder))


@pytest.mark.parametrize("name", SOURCES)
def test_the_pieces_have_the_records_of_the_whole_file(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    family, source = SOURCES[name][0], write_source(tmp_path / "source", name)
    shards = list_shards(family, source)
    import_here(monkeypatch)
    assert split(source, list_in_home(tmp_path / "one", family, source), MAX_BYTES) == shards, "it is short"
    monkeypatch.setattr(record_table, "PIECE_IMAGES", 4)
    pieces = split(source, list_in_home(tmp_path / "other", family, source), MAX_BYTES)
    found = [list(read_records(source, piece, MAX_BYTES)) for piece in pieces]
    whole = list(read_records(source, shards[0], MAX_BYTES))
    assert len(pieces) > 3
    assert [piece.records for piece in pieces] == list(map(len, found))
    assert [record for some in found for record in some] == whole
    assert sum(record.reason is None for record in whole) == 24


@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize("name", ["images.parquet", "images.jsonl.gz"])
def test_curation_gives_the_same_documents(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, curation = write_source(tmp_path / "source", name), T2ICuration()
    whole = run_stages(source, tmp_path / "whole", curation)["captioned"]
    import_here(monkeypatch)
    monkeypatch.setattr(record_table, "PIECE_IMAGES", 4)
    listed = {"raw/t2i": list_in_home(tmp_path / "split", "t2i", source)}
    parts = run_stages(source, tmp_path / "split", curation, finished=listed)["captioned"]
    before, after = read_catalogue(whole), read_catalogue(parts)
    assert len(set(after["shard"].to_pylist())) > 3
    assert {"exact_duplicate", None} < set(after["reason"].to_pylist())
    locations = ["shard", "unit", "offset"]
    assert after.drop_columns(locations).equals(before.drop_columns(locations))
    one, other = ({d.sample_id: (d, dict(media)) for d, media in iter_documents(at)} for at in (whole, parts))
    assert one == other
    listed = list_shards("t2i", source)
    assert not list(lost_records(source, listed, after))
    assert list(lost_records(source, listed, after.slice(0, 0)))
