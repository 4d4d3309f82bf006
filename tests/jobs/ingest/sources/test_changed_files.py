"""Readers account for every listed record although files change or vanish after they were listed."""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nextscale.infra.errors import UserError
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources.fetched import pictures_tar
from nextscale.jobs.ingest.sources.read import read_images, read_links, read_pictures
from nextscale.jobs.ingest.sources.settings import (
    FolderSource,
    ParquetSource,
    Source,
    UrlListSource,
    WebDatasetSource,
)
from nextscale.jobs.ingest.sources.shards import Shard

CHANGED = "source_changed"


def read_reasons(source: Source, shard: Shard) -> list[str | None]:
    records = list(read_pictures(source, shard, 10**6))
    assert len({record.source for record in records}) == len(records)
    return [record.reason for record in records]


@pytest.fixture
def folder(tmp_path: Path) -> FolderSource:
    for number in range(3):
        (tmp_path / f"{number}.jpg").write_bytes(b"image")
        (tmp_path / f"{number}.txt").write_text("a kite")
        (tmp_path / f"{number}.json").write_text("{}")
    return FolderSource(uri=str(tmp_path))


@pytest.mark.parametrize("name", ["1.jpg", "1.txt", "1.json"])
@pytest.mark.parametrize("vanishes", [True, False])
def test_a_file_in_a_folder_affects_only_its_record(folder: FolderSource, name: str, vanishes: bool) -> None:
    (shard,) = list_shards("t2i", folder)
    assert read_reasons(folder, shard) == [None] * 3
    path = Path(folder.uri, name)
    path.unlink() if vanishes else path.write_bytes(path.read_bytes() + b" and more")
    assert read_reasons(folder, shard) == [None, CHANGED, None]


def test_an_image_is_read_again_without_its_caption(folder: FolderSource) -> None:
    (shard,) = list_shards("t2i", folder)
    Path(folder.uri, "1.txt").unlink()
    assert [one.image for one in read_images(folder, shard, 10**6, frozenset({"1.jpg"}))] == [b"image"]


@pytest.mark.parametrize("leaves_mount_point", [False, True])
def test_a_source_that_vanishes_as_a_whole_is_an_error(
    folder: FolderSource, leaves_mount_point: bool
) -> None:
    (shard,) = list_shards("t2i", folder)
    shutil.rmtree(folder.uri)
    if leaves_mount_point:
        Path(folder.uri).mkdir()
    with pytest.raises(UserError, match="the source vanished during the run"):
        read_reasons(folder, shard)


def test_a_tar_that_is_cut_off_is_damaged_only_if_it_was_listed_like_that(tmp_path: Path) -> None:
    whole = pictures_tar({f"{number}.jpg": bytes(2000) for number in range(3)})
    for name in ("a.tar", "b.tar"):
        (tmp_path / name).write_bytes(whole)
    source = WebDatasetSource(uri=str(tmp_path))
    first, second = list_shards("t2i", source)
    (tmp_path / "a.tar").write_bytes(whole[:6000])
    (tmp_path / "b.tar").unlink()
    assert set(read_reasons(source, first)) == {None, CHANGED}
    assert read_reasons(source, second) == [CHANGED]
    (relisted,) = list_shards("t2i", source)
    assert set(read_reasons(source, relisted)) == {None, "truncated_tar"}


@pytest.mark.parametrize(("rows", "kept"), [(5, 3), (2, 2), ("half copied", 0), ("gone", 0)])
def test_a_parquet_file_yields_as_many_records_as_were_listed(
    tmp_path: Path, rows: int | str, kept: int
) -> None:
    def write_table(name: str, count: int) -> None:
        pq.write_table(
            pa.table({"image": [b"image"] * count, "caption": ["a kite"] * count}), tmp_path / name
        )

    write_table("a.parquet", 3)
    write_table("b.parquet", 1)
    source, path = ParquetSource(uri=str(tmp_path)), tmp_path / "a.parquet"
    shard, _ = list_shards("t2i", source)
    counted = replace(shard, records=3)  # as in the listing of CommonCatalog
    if isinstance(rows, int):
        write_table(path.name, rows)
    else:
        path.unlink() if rows == "gone" else path.write_bytes(path.read_bytes()[:100])
    assert read_reasons(source, counted) == [None] * kept + [CHANGED] * (3 - kept)
    assert read_reasons(source, shard)[-1] == CHANGED


def test_a_url_list_that_vanishes_yields_errored_links(tmp_path: Path) -> None:
    for name in ("a.csv", "b.csv"):
        (tmp_path / name).write_text("url,caption\nhttp://example.invalid/a.jpg,a kite\n")
    source = UrlListSource(kind="urls", uri=str(tmp_path))
    shard, _ = list_shards("t2i", source)
    assert [link.reason for link in read_links(source, shard)] == [None]
    (tmp_path / "a.csv").unlink()
    assert [link.reason for link in read_links(source, shard)] == [CHANGED]
