"""A source with `limit` gives its first records, however its files are split into shards."""

import io
import tarfile

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image
from tests.jobs.ingest.sources.listed_files import lines, put
from tests.jobs.made_videos import make_video

from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import settings
from nextscale.jobs.ingest.sources.read import list_names

FILES, ROWS = 3, 4


def png(number):
    Image.new("RGB", (8, 8), (number, 0, 0)).save(data := io.BytesIO(), "PNG")
    return data.getvalue()


def write_folder(folder, file, numbers):
    put(folder, {f"{file}/{n}.png": png(n) for n in numbers})


def write_tar(folder, file, numbers):
    with tarfile.open(folder / f"{file}.tar", "w") as tar:
        for number in numbers:
            (member := tarfile.TarInfo(f"{number}.png")).size = len(png(number))
            tar.addfile(member, io.BytesIO(png(number)))


def write_parquet(folder, file, numbers):
    rows = [{"image": png(n), "caption": f"number {n}", "url": f"http://localhost/{n}"} for n in numbers]
    pq.write_table(pa.Table.from_pylist(rows), folder / f"{file}.parquet")


def write_texts(folder, file, numbers):
    put(folder, {f"{file}.jsonl": lines({"text": f"number {n}"} for n in numbers)})


def names_of(source):
    family = "text" if isinstance(source, settings.TextJsonlSource) else "t2i"
    return [name for shard in list_shards(family, source) for name in list_names(source, shard)]


@pytest.mark.parametrize(
    ("write", "kind", "options"),
    [
        (write_folder, settings.FolderSource, {"shard_records": 5}),
        (write_tar, settings.WebDatasetSource, {}),
        (write_parquet, settings.ParquetSource, {}),
        (write_parquet, settings.ReLaionSource, {}),
        (write_texts, settings.TextJsonlSource, {}),
    ],
)
def test_a_limit_gives_the_first_records(tmp_path, write, kind, options):
    for file in range(FILES):
        write(tmp_path, file, range(file * ROWS, (file + 1) * ROWS))
    every = names_of(kind(uri=str(tmp_path), **options))
    assert len(every) == FILES * ROWS
    for limit in (1, ROWS, ROWS + 2, 100):
        assert names_of(kind(uri=str(tmp_path), limit=limit, **options)) == every[:limit]


def test_a_limit_leaves_the_clips_of_videos_uncounted(tmp_path):
    put(tmp_path, {f"{number}.mp4": make_video([np.zeros((32, 32, 3), np.uint8)] * 2) for number in range(3)})
    source = settings.VideoFolderSource(uri=str(tmp_path), limit=2)
    (shard,) = list_shards("video", source)
    assert (shard.records, list(list_names(source, shard))) == (0, ["0.mp4", "1.mp4"])


def test_a_large_test_split_does_not_use_up_the_limit(tmp_path):
    write_parquet(tmp_path, "test", range(4))
    write_parquet(tmp_path, "train", range(4, 8))
    names = names_of(settings.ParquetSource(uri=str(tmp_path), limit=2))
    assert [name.partition(".")[0] for name in names] == ["test", "test", "train", "train"]
