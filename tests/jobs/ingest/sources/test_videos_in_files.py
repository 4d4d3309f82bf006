"""Sources of videos: folders, tars and generated ones. What the files contain does not matter here."""

import io
import json
import tarfile
from pathlib import Path

import pytest

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.read import read_videos
from nextscale.jobs.ingest.sources.readers import videos
from nextscale.jobs.ingest.sources.readers.videos import FULL
from nextscale.jobs.ingest.sources.settings import (
    Mix,
    OneVideo,
    SceneVideosSource,
    VideoFolderSource,
    VideoSource,
    VideoWebDatasetSource,
)

LIMIT = 1000


def records(source: VideoSource, wanted: frozenset[str] | None = None) -> list[VideoRecord]:
    shards = list_shards("video", source)
    return [record for shard in shards for record in read_videos(source, shard, LIMIT, wanted)]


def write(folder: Path, files: dict[str, bytes]) -> None:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def tar(path: Path, files: dict[str, bytes]) -> None:
    path.parent.mkdir(exist_ok=True)
    with tarfile.open(path, "w") as archive:
        for name, data in files.items():
            header = tarfile.TarInfo(name)
            header.size = len(data)
            archive.addfile(header, io.BytesIO(data))


def test_a_folder_with_what_downloaders_leave_next_to_videos(tmp_path: Path) -> None:
    write(
        tmp_path,
        {
            "a.mp4": b"A",
            "a.txt": b"an a",
            "a.jpg": b"thumbnail",
            "a.info.json": b"{}",
            "a.en.vtt": b"subtitles",
            "sub/b.MKV": b"B",
            "c.mp4.part": b"C",
            "huge.webm": bytes(LIMIT + 1),
            "README.md": b"",
            "lone.png": b"",
        },
    )
    found = {
        record.source: record for record in records(VideoFolderSource(uri=str(tmp_path), shard_records=2))
    }
    assert sorted(found) == ["a.mp4", "c.mp4.part", "huge.webm", "sub/b.MKV"]
    assert found["a.mp4"] == VideoRecord("a.mp4", f"{tmp_path}/a.mp4", caption="an a", group=".")
    assert (found["huge.webm"].video, found["huge.webm"].reason) == (None, "too_many_bytes")


def test_clips_in_tars_with_their_metadata(tmp_path: Path) -> None:
    about = {"caption": "an a", "aesthetic_score": 4.5, "duration": float("nan")}
    files = {
        "a.jpg": b"thumbnail",
        "a.json": json.dumps(about).encode(),
        "a.mp4": b"A",
        "b.mp4": b"B",
        "b.txt": b"a b",
        "c.json": b"[]",
        "d.json": b"{",
        "d.webm": b"D",
        "e.mp4": bytes(LIMIT + 1),
    }
    tar(tmp_path / "in" / "0.tar", files)
    source = VideoWebDatasetSource(uri=str(tmp_path / "in"))
    a, b, c, d, e = records(source)
    assert a == VideoRecord(
        "0.tar#a.mp4", b"A", caption="an a", metadata='{"aesthetic_score":4.5,"duration":null}'
    )
    assert (b.video, b.caption, b.metadata) == (b"B", "a b", None)
    assert (c.reason, c.detail) == ("no_file", "no video for this key, only json")
    assert (d.video, d.caption_problem) == (b"D", "caption_invalid")
    assert (e.video, e.reason) == (None, "too_many_bytes")
    assert records(source, frozenset({"0.tar#b.mp4"})) == [b]


BESIDE = ["aac", "LRV", "THM", "description", "m4a", "mp3", "wav", "xyz"]
"""What programs and cameras leave next to a video, under its name. Some stand before `.mp4`, some after."""


@pytest.mark.parametrize("video", ["a.MP4", "a.mov", "a.webm", "a.mts"])
def test_nothing_of_its_name_takes_the_place_of_a_video(video: str, tmp_path: Path) -> None:
    files = {f"a.{ending}": b"x" for ending in BESIDE} | {video: b"A", "a.txt": b"an a"}
    write(tmp_path / "in", files)
    (record,) = records(VideoFolderSource(uri=str(tmp_path / "in")))
    assert (record.source, record.caption, record.reason) == (video, "an a", None)
    tar(tmp_path / "tars" / "0.tar", dict(sorted(files.items())))
    (record,) = records(VideoWebDatasetSource(uri=str(tmp_path / "tars")))
    assert (record.source, record.video, record.caption) == (f"0.tar#{video}", b"A", "an a")


def test_a_video_of_any_name_is_found(tmp_path: Path) -> None:
    write(
        tmp_path,
        {"a": b"A", "b.xyz": b"B", "c.mp4?t=1": b"C", "c.txt": b"a c", "d.mp4.txt": b"a d", "d.mp4": b"D"},
    )
    found = {record.source: record.caption for record in records(VideoFolderSource(uri=str(tmp_path)))}
    assert found == {"a": None, "b.xyz": None, "c.mp4?t=1": "a c", "d.mp4": "a d"}


def test_large_videos_share_a_shard_with_few_others() -> None:
    """Otherwise, one worker would decode 16 films while the others wait."""
    sizes = {"a": FULL, "b": FULL - 1, "b2": 1, "c": 1, "d": 5 * FULL, "e": 1, "f": 1, "g": 1}
    files = [FileInfo(f"/x/{name}.mp4", size, "") for name, size in sizes.items()]
    shards = videos.list_shards(VideoFolderSource(uri="/x", shard_records=2), files)
    assert [[Path(file.uri).stem for file in shard.files] for shard in shards] == [
        ["a"],
        ["b", "b2"],
        ["c", "d"],
        ["e", "f"],
        ["g"],
    ]


def test_a_mix_of_generated_and_own_videos(tmp_path: Path) -> None:
    write(tmp_path, {"a.mp4": b"A"})
    parts: dict[str, OneVideo] = {
        "drawn": SceneVideosSource(count=2, size=32, shard_records=1),
        "mine": VideoFolderSource(uri=str(tmp_path)),
    }
    source = Mix[OneVideo](parts=parts)
    first, second, mine = records(source)  # type: ignore[arg-type]
    assert json.loads(first.truth or "")["index"] == 0
    assert isinstance(first.video, bytes)
    assert first.video != second.video
    assert mine.source == "mine/a.mp4"
    assert records(source, frozenset({first.source})) == [first]  # type: ignore[arg-type]
