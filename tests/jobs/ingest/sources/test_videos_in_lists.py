"""Koala-36M and OmniCorpus-YT: rows that name videos, of which some are there."""

import csv
import io
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.read import read_videos
from nextscale.jobs.ingest.sources.settings import KoalaSource, OmniCorpusYtSource, VideoListSource

LIMIT = 1000
HEADER = [
    "videoID",
    "url",
    "timestamp",
    "caption",
    "clarity_score",
    "aesthetic_score",
    "motion_score",
    "video_training_suitability_score",
]


def row(
    video: str, clip: int = 0, times: str = "['0:00:12.5', '0:01:19.04']", caption: str = "x"
) -> list[str]:
    url = f"https://www.youtube.com/watch?v={video}&t=1"
    return [f"{video}_{clip}", url, times, caption, "0.98", "4.41", "26.7", "4.1"]


def table(rows: list[list[str]], header: list[str] = HEADER) -> bytes:
    file = io.StringIO(newline="")
    csv.writer(file).writerows([header, *rows])
    return file.getvalue().encode()


def records(source: VideoListSource, wanted: frozenset[str] | None = None) -> list[VideoRecord]:
    shards = list_shards("video", source)
    return [record for shard in shards for record in read_videos(source, shard, LIMIT, wanted)]


def test_a_row_is_a_stretch_of_its_video(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_bytes(table([row("a-b_12", 3, caption='A "b",\nand c.')]))
    (tmp_path / "videos").mkdir()
    (tmp_path / "videos" / "a-b_12.webm").write_bytes(b"A")
    (record,) = records(KoalaSource(uri=str(tmp_path)))
    assert record.video == f"{tmp_path}/videos/a-b_12.webm"
    assert (record.start, record.end, record.caption) == (12.5, 79.04, 'A "b",\nand c.')
    assert '"aesthetic_score":4.41' in str(record.metadata)
    assert record.source == f"list.csv#{len(table([])):012d}"


def test_a_list_in_a_bucket(s3_root: str) -> None:
    storage.publish_bytes(f"{s3_root}/list.csv", table([row("a", caption="two\nlines"), row("b")]))
    storage.publish_bytes(f"{s3_root}/b.mp4", b"B")
    a, b = records(KoalaSource(uri=s3_root))
    assert (a.caption, a.reason, b.video) == ("two\nlines", "no_file", f"{s3_root}/b.mp4")


def test_a_file_named_after_the_clip_is_the_clip(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_bytes(table([row("abc", 7)]))
    for name in ("abc.mp4", "abc_7.mp4", "abc_7.jpg", "abc_7.aac", "abc_7.wav"):
        (tmp_path / name).write_bytes(b"A")
    (record,) = records(KoalaSource(uri=str(tmp_path)))
    assert (record.video, record.start, record.end) == (f"{tmp_path}/abc_7.mp4", 0.0, None)


@pytest.mark.parametrize("name", ["{}", "A song [Live] [{}]", "Ein Märchen? [{}]", "deep/in/folders/{}"])
def test_videos_are_found_under_the_names_that_downloaders_give_them(name: str, tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_bytes(table([row("a-b_12345678"), row("Live")]))
    place = tmp_path / f"{name.format('a-b_12345678')}.mkv"
    place.parent.mkdir(parents=True, exist_ok=True)
    place.write_bytes(b"A")
    found, missing = records(KoalaSource(uri=str(tmp_path)))
    assert (found.video, missing.reason) == (str(place), "no_file")


def test_what_is_missing_has_a_reason_or_an_address(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_bytes(table([row("abc"), row("large")]))
    (tmp_path / "large.mp4").write_bytes(bytes(LIMIT + 1))
    missing, large = records(KoalaSource(uri=str(tmp_path)))
    assert (missing.reason, missing.detail) == ("no_file", "there is no video abc")
    assert large.reason == "too_many_bytes"
    missing, _ = records(KoalaSource(uri=str(tmp_path), address="https://example.com/{id}.mp4"))
    assert (missing.url, missing.video, missing.reason) == ("https://example.com/abc.mp4", None, None)


@pytest.mark.parametrize(
    ("times", "expected"),
    [
        ("[1, 2.5]", (1.0, 2.5)),
        ("('0:00:01', '01:00:00.1234')", (1.0, 3600.123)),
        ("['1:05', '1:06']", (65.0, 66.0)),
        ("[2, 1]", None),
        ("[1, 1]", None),
        ("[-1, 1]", None),
        ("[1]", None),
        ("[1, 2, 3]", None),
        ("['a', 'b']", None),
        ("[1, float('inf')]", None),
        ("[0, 1e999]", None),
        ("__import__('os').getcwd()", None),
        ("(" * 5000, None),
        ("", None),
    ],
)
def test_times(tmp_path: Path, times: str, expected: tuple[float, float] | None) -> None:
    (tmp_path / "list.csv").write_bytes(table([row("a", times=times), row("a")]))
    (tmp_path / "a.mp4").write_bytes(b"A")
    record, other = records(KoalaSource(uri=str(tmp_path)))
    assert (record.reason is None) == (expected is not None)
    assert expected is None or (record.start, record.end) == expected
    assert expected is not None or record.reason == "bad_times"
    assert expected is not None or "not of the form [12.5, 19.0]: " in str(record.detail)
    assert other.reason is None


def test_shards_have_their_rows_and_their_videos(tmp_path: Path) -> None:
    rows = [row(f"v{number}", caption="a\nb" * (number % 3)) for number in range(10)]
    (tmp_path / "list.csv").write_bytes(b"\xef\xbb\xbf" + table(rows))
    for number in (1, 5, 6):
        (tmp_path / f"v{number}.mp4").write_bytes(b"A")
    source = KoalaSource(uri=str(tmp_path), shard_records=4)
    shards = list_shards("video", source)
    assert [[file.uri for file in shard.files[1:]] for shard in shards] == [
        ["v1.mp4"],
        ["v5.mp4", "v6.mp4"],
        [],
    ]
    found = records(source)
    assert [record.reason for record in found].count(None) == 3
    assert len({record.source for record in found}) == 10
    assert records(source, frozenset({found[5].source, found[9].source})) == [found[5], found[9]]


def test_damage_costs_the_damaged_rows_only(tmp_path: Path) -> None:
    good = table([row("a")]).removeprefix(table([]))
    not_text = good.replace(b",x,", b",\xff" + b"\x01" * 20 + b",")
    open_quote = b'"a_0,' + b"z" * (1 << 20) + b"\n"
    (tmp_path / "list.csv").write_bytes(table([]) + good + b"a,b\n\n" + not_text + open_quote + good)
    (tmp_path / "a.mp4").write_bytes(b"A")
    found = records(KoalaSource(uri=str(tmp_path)))
    assert [record.reason for record in found if record.reason != "not_csv"] == [None, None, None]
    assert found[1].reason == "not_csv"
    assert found[2].caption_problem == "caption_not_utf8"
    assert (found[-1].reason, found[-1].caption) == (None, "x")


def test_another_table_is_one_clear_line(tmp_path: Path) -> None:
    (tmp_path / "list.csv").write_bytes(table([], ["url", "caption"]))
    with pytest.raises(UserError, match=r"no column 'videoID'.*columns: url, caption"):
        records(KoalaSource(uri=str(tmp_path)))


def test_videos_of_omnicorpus(tmp_path: Path) -> None:
    ids = pa.table({"id": ["a", "b", None], "images": [b"[]", b"[]", b"[]"], "texts": [b"[]", b"[]", b"[]"]})
    pq.write_table(ids, tmp_path / "0.parquet")
    (tmp_path / "a.mp4").write_bytes(b"A")
    source = OmniCorpusYtSource(uri=str(tmp_path), shard_records=2)
    a, b, nothing = records(source)
    assert a == VideoRecord("0.parquet#000000000", f"{tmp_path}/a.mp4")
    assert b.reason == "no_file"
    assert (nothing.reason, nothing.detail) == ("no_file", "the row has no id")
