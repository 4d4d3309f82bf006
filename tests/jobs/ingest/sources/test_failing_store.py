"""A store that fails from any request on, in any way, under any reader, loses no record."""

import asyncio
import gzip
import io
import json
import lzma
import random
import tarfile
import zipfile
from dataclasses import replace
from itertools import count, cycle
from types import SimpleNamespace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from made_videos import make_video
from s3fs import S3FileSystem
from tests.stand_in_stores import FAULTS, stand_in_stores

from nextscale.infra.errors import UserError
from nextscale.infra.files import remote_file, storage
from nextscale.jobs.curate.video.clips import split
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import files, read
from nextscale.jobs.ingest.sources import settings as kinds

BLOCK = 40_000
RANDOM = random.Random(0)
TEXTS = [RANDOM.randbytes(15_000).hex() for _ in range(4)]
IMAGES = {f"{number}.jpg": RANDOM.randbytes(30_000) for number in range(2)}
CAPTIONED = IMAGES | {"0.txt": b"a kite", "1.txt": b"a boat"}
TURNS = [{"from": "human", "value": "<image> Add a boat"}, {"from": "gpt", "value": "<gen_image>"}]
PREFIXES = (f"run-{number}" for number in count())


def parquet(**columns):
    pq.write_table(pa.table(columns), buffer := io.BytesIO(), row_group_size=1)
    return {"a.parquet": buffer.getvalue()}


def lines(rows):
    return "".join(f"{json.dumps(row)}\n" for row in rows).encode()


def tar(members):
    with tarfile.open(fileobj=(buffer := io.BytesIO()), mode="w") as archive:
        for name, data in sorted(members.items()):
            (header := tarfile.TarInfo(name)).size = len(data)
            archive.addfile(header, io.BytesIO(data))
    return buffer.getvalue()


def zipped(members):
    with zipfile.ZipFile(buffer := io.BytesIO(), "w", zipfile.ZIP_DEFLATED) as archive:
        for name, data in members.items():
            archive.writestr(name, data)
    return buffer.getvalue()


def table(header, row):
    return "\n".join([header, *(row.format(text) for text in TEXTS[:2])]).encode()


def edits(source, shard):
    return read.read_edits(source, shard, 10**6)


def texts(source, shard):
    return read.read_texts(source, shard, 10**6)


def images(source, shard):
    return read.read_pictures(source, shard, 10**6)


def dialogues(source, shard):
    return read.read_dialogues(source, shard, 10**6)


def clips(source, shard):
    return (
        replace(clip, video=None) for video in read.read_videos(source, shard, 10**6) for clip in split(video)
    )


VIDEO = make_video(np.random.default_rng(0).integers(0, 255, (12, 96, 96, 3), np.uint8), options={"crf": "5"})
ROWS = lines({"text": text} for text in TEXTS)
LISTED = lines({"image": name, "caption": text} for name, text in zip(IMAGES, TEXTS, strict=False))
COCO = {
    "images": [{"id": 0, "file_name": "0.jpg"}, {"id": 1, "file_name": "1.jpg"}],
    "annotations": [{"image_id": number, "caption": TEXTS[number]} for number in (0, 1)],
}
SHARED = [{"input_prompt": text, "input_image": ["0.jpg"], "output_image": "1.jpg"} for text in TEXTS[:2]]
WORLD = [{"image": [*IMAGES], "conversations": TURNS, "id": text} for text in TEXTS[:2]]
READERS = {
    "folder": (kinds.FolderSource, images, CAPTIONED),
    "imagefolder": (
        kinds.FolderSource,
        images,
        IMAGES | {"metadata.csv": table("file_name,text", "0.jpg,{}")},
    ),
    "coco": (kinds.FolderSource, images, IMAGES | {"captions.json": json.dumps(COCO).encode()}),
    "zip": (kinds.FolderSource, images, {"a.zip": zipped(CAPTIONED)}),
    "tar": (kinds.WebDatasetSource, images, {"a.tar": tar(CAPTIONED)}),
    "tar.gz": (kinds.WebDatasetSource, images, {"a.tar.gz": gzip.compress(tar(CAPTIONED))}),
    "parquet": (kinds.ParquetSource, images, parquet(image=[*IMAGES.values()] * 2, caption=TEXTS)),
    "jsonl": (kinds.JsonlSource, images, IMAGES | {"a.jsonl": LISTED}),
    "coyo": (kinds.CoyoSource, read.read_links, parquet(url=["http://a/b"] * 4, text=TEXTS)),
    "urls": (kinds.UrlListSource, read.read_links, {"a.csv": table("url,caption", "http://a/b.jpg,{}")}),
    "megamath": (kinds.MegaMathSource, texts, parquet(text=TEXTS)),
    "texts": (kinds.TextJsonlSource, texts, {"a.jsonl": ROWS}),
    "texts.gz": (kinds.NemotronCcSource, texts, {"a.jsonl.gz": gzip.compress(ROWS)}),
    "texts.xz": (kinds.NemotronCcSource, texts, {"a.jsonl.xz": lzma.compress(ROWS)}),
    "llava": (
        kinds.LlavaOneVisionSource,
        dialogues,
        parquet(image=[{"bytes": IMAGES["0.jpg"]}] * 4, conversations=[TURNS] * 4, data_source=TEXTS),
    ),
    "realedit": (
        kinds.RealEditSource,
        edits,
        IMAGES | {"a.csv": table("input_image_name,output_image_name,instruction", "0.jpg,1.jpg,{}")},
    ),
    "sharegpt4o": (
        kinds.ShareGpt4oSource,
        edits,
        {"text_and_image_to_image.json": json.dumps(SHARED).encode(), "a.tar": tar(IMAGES)},
    ),
    "uniworld": (
        kinds.UniWorldSource,
        edits,
        IMAGES | {"data.txt": b".,a.json,true", "a.json": json.dumps(WORLD).encode()},
    ),
    "video": (kinds.VideoFolderSource, clips, {"a.mp4": VIDEO}),
    "koala": (
        kinds.KoalaSource,
        clips,
        {"v.mp4": VIDEO, "a.csv": table("videoID,url,timestamp,caption", 'v_0,,"[0, 1]",{}')},
    ),
}


@pytest.fixture(scope="module")
def stores():
    with pytest.MonkeyPatch.context() as patch, stand_in_stores(patch) as server:
        patch.setattr(storage, "S3_ATTEMPTS", 0)
        patch.setattr(storage, "_BLOCK_BYTES", BLOCK)
        patch.setattr(S3FileSystem, "retries", 1)
        hasty = SimpleNamespace(**vars(asyncio) | {"sleep": lambda _: asyncio.sleep(0)})
        patch.setattr("s3fs.core.asyncio", hasty)  # it pauses even after its last attempt
        yield server


def check_every_request(stores, reader, faults_of):
    """A run that meets a fault gives the right records, or it fails and the next one gives them."""
    kind, records_of, objects = READERS[reader]

    def run(source, fault=None, failing=0):
        stores.requests, stores.fault, stores.failing = 0, fault, failing
        return [record for shard in list_shards("t2i", source) for record in records_of(source, shard)]

    def fresh():  # at a new place, since listings are cached
        prefix = next(PREFIXES)
        stores.objects = {f"{prefix}/{name}": data for name, data in objects.items()}
        return kind(uri=f"s3://s3/{prefix}")

    healthy, failed = run(fresh()), 0
    assert healthy
    assert not any(one.reason for one in healthy)
    for failing in range(stores.requests):
        for fault in faults_of(failing):
            source = fresh()
            try:
                found = run(source, fault, failing)
            except UserError as error:
                assert "\n" not in str(error)  # noqa: PT017
                found, failed = run(source), failed + 1
            assert found == healthy, (fault, failing)
    assert failed


@pytest.mark.integration
@pytest.mark.parametrize("reader", ["megamath", "texts.gz", "tar", "zip", "realedit", "video"])
def test_a_store_that_fails_at_any_request_loses_no_record(stores, reader):
    faults = cycle(["denied", "expired", "short"])
    check_every_request(stores, reader, lambda _: [next(faults)])


@pytest.mark.chaos
@pytest.mark.parametrize("reader", READERS)
def test_nor_does_any_other_fault_under_any_reader(stores, reader):
    check_every_request(stores, reader, lambda _: FAULTS)


def test_a_failure_that_looks_like_damage_would_be_noticed(stores, monkeypatch):
    monkeypatch.setattr(remote_file, "explain", lambda uri, error: OSError("no number"))
    with pytest.raises(AssertionError, match="denied"):
        check_every_request(stores, "megamath", lambda _: ["denied"])


@pytest.mark.parametrize(
    "error", [PermissionError("denied"), pa.ArrowMemoryError("no room"), KeyError("new")]
)
def test_an_unknown_error_is_no_damage(error):
    with pytest.raises(type(error)):
        files.why_damaged(error, "")
