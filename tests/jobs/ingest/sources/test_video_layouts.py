"""Folders of videos with a table of spans, with parallel lists, or with the files of a downloader."""

import json

import pytest
from ingest.sources.listed_files import listing_of, put, read_all
from made_videos import make_video, moving

from nextscale.infra.errors import UserError
from nextscale.jobs.curate.video.clips import read_clips
from nextscale.jobs.curate.video.score import clips_of
from nextscale.jobs.curate.video.settings import SourceScores
from nextscale.jobs.discovery.discover import list_shards
from nextscale.jobs.ingest.sources import UNREADABLE
from nextscale.jobs.ingest.sources.read import read_pictures, read_videos
from nextscale.jobs.ingest.sources.settings import FolderSource, VideoFolderSource

LIMIT = 1 << 20


def read(folder, files, **settings):
    put(folder, files)
    return read_all(read_videos, VideoFolderSource(uri=str(folder), **settings), LIMIT)


def test_every_span_gives_its_clips_its_caption_or_a_reason(tmp_path):
    rows = ["0,2,first", "2,4,second", "3,1,backwards", "2,4,again", "50,60,too late"]
    table = "file_name,start,end,text\n" + "".join(f"a.mp4,{row}\n" for row in rows)
    videos = read(tmp_path, {"metadata.csv": table, "a.mp4": make_video(moving(40), fps=10)})
    clips = [clip for video in videos for clip in clips_of(video, SourceScores(), None)]
    assert {clip.source: clip.reason or clip.caption for clip in clips} == {
        "a.mp4#t=0.000-2.000": "first",
        "a.mp4#t=2.000-4.000": "second",
        "a.mp4#t=2.000-4.000 span 3": "duplicate_key",
        "a.mp4#t=50.000-60.000": "no_frames",
        "metadata.csv#000000002": "bad_times",
    }
    source = VideoFolderSource(uri=str(tmp_path))
    (shard,) = list_shards("video", source)
    (again,) = read_clips(source, shard, LIMIT, frozenset([clips[1].source]), None)
    assert vars(again).items() <= vars(clips[1]).items()


@pytest.mark.parametrize(
    "times",
    [
        lambda n: {"start_time": f"0:00:0{n}", "end_time": f"0:00:0{n + 1}"},
        lambda n: {"Start (s)": n, "End (s)": n + 1},
        lambda n: {"timestamp": [n, n + 1]},
    ],
)
def test_the_columns_of_spans_are_detected(tmp_path, times):
    rows = [{"video": "a.mp4", "caption": f"shot {n}"} | times(n) for n in range(2)]
    (video,) = read(tmp_path, {"clips.json": json.dumps(rows), "a.mp4": b"A"})
    assert [(one.start, one.end, one.caption) for one in video.spans] == [(0, 1, "shot 0"), (1, 2, "shot 1")]


@pytest.mark.parametrize(
    "table",
    [
        "file_name,start,end,text\na.mp4,60,63,a kite\n",
        "file_name,start_frame,end_frame,text\na.mp4,0,30,a kite\na.mp4,30,60,a boat\n",
    ],
)
def test_times_that_are_not_used_cause_a_warning(tmp_path, table):
    (video,) = read(tmp_path, {"metadata.csv": table, "a.mp4": b"A"})
    assert (video.start, video.end, video.caption) == (0, None, "a kite")
    assert "metadata.csv has times in 'start" in listing_of(VideoFolderSource(uri=str(tmp_path))).warning
    assert listing_of(VideoFolderSource(uri=str(tmp_path), caption_key="text")).warning is None


@pytest.mark.parametrize(
    ("prompts", "expected"),
    [
        ('A kite, "red"\r\na boat\u2028at sea\r\na cat', ['A kite, "red"', "a boat\u2028at sea", "a cat"]),
        ("a kite\n\na cat\n", ["a kite", None, "a cat"]),
        ("a kite\n\na boat\n\na cat\n\n", ["a kite", "a boat", "a cat"]),
    ],
)
def test_parallel_lists_are_joined_by_line(tmp_path, prompts, expected):
    files = {"videos.txt": "v/0.mp4\nv/1.mp4\nv/2.mp4\n", "prompts.txt": prompts}
    assert [one.caption for one in read(tmp_path, files | {f"v/{n}.mp4": b"A" for n in range(3)})] == expected


def test_parallel_lists_of_different_lengths_are_an_error_also_for_images(tmp_path):
    put(
        tmp_path,
        {"images.txt": "0.png\n1.png\n", "prompts.txt": "a kite\na boat\n", "0.png": "0", "1.png": "1"},
    )
    source = FolderSource(uri=str(tmp_path))
    assert [one.caption for one in read_all(read_pictures, source, LIMIT)] == ["a kite", "a boat"]
    put(tmp_path, {"prompts.txt": "a boat\n"})
    with pytest.raises(UserError, match=r"2 paths, but prompts\.txt has 1 captions"):
        list_shards("t2i", source)


def test_a_list_of_captions_that_names_its_files_is_not_joined_by_line(tmp_path):
    files = {"images.txt": "0.png\n1.png\n", "captions.txt": "1.png\ta red boat\n0.png\ta blue kite\n"}
    put(tmp_path, files | {"0.png": "0", "1.png": "1"})
    records = read_all(read_pictures, FolderSource(uri=str(tmp_path)), LIMIT)
    assert [one.caption for one in records] == ["a blue kite", "a red boat"]


def test_yt_dlp_gives_the_title_and_only_the_metadata_of_the_video(tmp_path):
    info = json.dumps({"title": "A kite", "description": "It flies.", "license": "CC", "cookies": "secret"})
    files = {f"{name}.mp4": b"A" for name in "abc"} | {
        "a.info.json": info,
        "b.info.json": info,
        "c.info.json": "{",
    }
    first, second, third = read(tmp_path, files | {"b.txt": "my own"})
    assert (first.caption, json.loads(first.metadata)) == (
        "A kite",
        {"description": "It flies.", "license": "CC"},
    )
    assert (second.caption, third.caption) == ("my own", None)
    assert UNREADABLE in third.metadata
    assert read(tmp_path, {}, caption_key="description")[0].caption == "It flies."
