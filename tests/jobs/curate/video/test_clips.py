"""Clips: named after their video, without cuts, not too long; no video without a record."""

from dataclasses import replace
from pathlib import Path

import psutil
import pytest
from made_videos import make_video, moving
from s3fs import S3FileSystem
from tests.flaky_s3 import flaky

from nextscale.infra.files import storage
from nextscale.infra.files.storage import list_files
from nextscale.jobs.curate.video.clips import Fetch, open_video, read_clips, split
from nextscale.jobs.curate.video.score import clips_of
from nextscale.jobs.curate.video.settings import SourceScores
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.ingest.sources.read import read_videos
from nextscale.jobs.ingest.sources.settings import KoalaSource, VideoFolderSource

LIMIT = 1 << 30


def no_fetch(record: VideoRecord) -> VideoRecord:
    raise AssertionError(record.source)


def clips(source: VideoFolderSource | KoalaSource, fetch: Fetch = no_fetch) -> list[VideoRecord]:
    """The clips of a source, as they are found first."""
    videos = [video for shard in list_shards("video", source) for video in read_videos(source, shard, LIMIT)]
    return [clip for video in videos for clip in clips_of(video, SourceScores(), fetch)]


def test_a_long_scene_is_cut_into_equal_parts() -> None:
    data = make_video(moving(1) * 50, fps=1)
    found = list(split(VideoRecord("a.mp4", data)))
    assert [clip.source for clip in found] == [
        "a.mp4#t=0.000-16.667",
        "a.mp4#t=16.667-33.333",
        "a.mp4#t=33.333-50.000",
    ]
    times = []
    for clip in found:
        with open_video(clip) as video:
            times += [frame.time for frame in video.frames(clip.start, clip.end or 0)]
    assert times == list(range(50))


def test_clips_of_a_folder_are_found_again_without_decoding(tmp_path: Path) -> None:
    (tmp_path / "b#t=1.mp4").write_bytes(make_video(moving(50)))
    (tmp_path / "b#t=1.txt").write_text("a square")
    (tmp_path / "c.mp4").write_bytes(make_video(moving(50), fps=1))
    source = VideoFolderSource(uri=str(tmp_path))
    found = clips(source)
    assert [(clip.source, clip.caption) for clip in found] == [
        ("b#t=1.mp4#t=0.000-2.000", "a square"),
        ("c.mp4#t=0.000-16.667", None),
        ("c.mp4#t=16.667-33.333", None),
        ("c.mp4#t=33.333-50.000", None),
    ]
    for file in tmp_path.glob("*.mp4"):
        file.write_bytes(b"x")
    chosen = [found[0], found[2]]
    wanted = frozenset(clip.source for clip in chosen)
    (shard,) = list_shards("video", source)
    for again, clip in zip(read_clips(source, shard, LIMIT, wanted, no_fetch), chosen, strict=True):
        assert vars(again).items() <= vars(clip).items()


@pytest.mark.integration
def test_clips_of_a_bucket(s3_root: str) -> None:
    storage.publish_bytes(f"{s3_root}/in/a.mp4", make_video(moving(50)))
    (clip,) = clips(VideoFolderSource(uri=f"{s3_root}/in"))
    assert (clip.source, clip.video) == ("a.mp4#t=0.000-2.000", f"{s3_root}/in/a.mp4")
    with open_video(clip) as video:
        assert [frame.time for frame in video.frames(clip.start, 1.0, rate=2)] == [0.0, 0.52]


@pytest.mark.integration
def test_of_a_large_video_in_a_bucket_only_parts_are_fetched(
    s3_server: str, s3_root: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its index is at its end, and its frames are at its start."""
    large = 40 << 20
    data = make_video(moving(50), format="mov")
    index = data.index(b"moov") - 4
    filler = (large + 8).to_bytes(4, "big") + b"free" + bytes(large)
    storage.publish_bytes(f"{s3_root}/a.mov", data[:index] + filler + data[index:])
    with flaky(s3_server, faults={}) as proxy:
        monkeypatch.setenv("AWS_ENDPOINT_URL", proxy.address)
        S3FileSystem.clear_instance_cache()
        with open_video(VideoRecord("a", f"{s3_root}/a.mov")) as video:
            assert len(list(video.frames(1.0))) == 25
    S3FileSystem.clear_instance_cache()
    assert proxy.sent < large


def test_every_video_has_a_record(tmp_path: Path) -> None:
    whole = make_video(moving(100), format="matroska")
    files = {
        "cut off.mkv": whole[: len(whole) * 2 // 3],
        "empty.mp4": b"",
        "sound.mp4": make_video(sound=0.5),
        "text.mp4": b"hello",
        "whole.mkv": whole,
    }
    for name, data in files.items():
        (tmp_path / name).write_bytes(data)
    found = {clip.source: clip.reason for clip in clips(VideoFolderSource(uri=str(tmp_path)))}
    (cut_off,) = (name for name in found if name.startswith("cut off.mkv#"))
    assert found == {
        cut_off: None,
        "cut off.mkv damaged": "damaged",
        "empty.mp4": "empty_file",
        "sound.mp4": "no_video",
        "text.mp4": "not_a_video",
        "whole.mkv#t=0.000-4.000": None,
    }


def test_metadata_decides_before_anything_is_fetched(tmp_path: Path) -> None:
    rows = "".join(
        f'{name}_0,https://www.youtube.com/watch?v={name},"[0, 1]",,{score}\n'
        for name, score in (("bad", 0.1), ("good", 0.9), ("late", 0.8))
    )
    (tmp_path / "list.csv").write_text(f"videoID,url,timestamp,caption,clarity_score\n{rows}")
    source = KoalaSource(uri=str(tmp_path), address="https://example.com/{id}")
    asked = []

    def fetch(record: VideoRecord) -> VideoRecord:
        asked.append(record.url)
        return replace(record, video=make_video(moving(20)), start=5 if "late" in str(record.url) else 0)

    bad, good, late = clips(source, fetch)
    assert asked == ["https://example.com/good", "https://example.com/late"]
    assert (bad.reason, bad.video) == ("low_clarity", None)
    assert (good.reason, good.start, good.end) == (None, 0.0, 0.8)
    assert good.source.endswith("#t=0.000-0.800")
    assert late.reason == "no_frames"


def test_no_file_stays_open(tmp_path: Path) -> None:
    (tmp_path / "a.mp4").write_bytes(make_video(moving(20)))
    (tmp_path / "b.mp4").write_bytes(b"x")
    source = VideoFolderSource(uri=str(tmp_path))
    before = psutil.Process().num_fds()
    next(split(VideoRecord("a.mp4", str(tmp_path / "a.mp4"))))
    assert len(clips(source)) == len(list_files(str(tmp_path)))
    assert psutil.Process().num_fds() == before


@pytest.mark.parametrize("start", [0.0, 0.5])
def test_a_stretch_given_by_the_source_is_split_too(start: float) -> None:
    data = make_video(moving(1) * 60, fps=1)
    found = list(split(VideoRecord("a", data, start=start, end=45)))
    assert (found[0].start, found[-1].end, len(found)) == (1.0 if start else 0.0, 45.0, 3)
