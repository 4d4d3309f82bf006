"""Recordings that change their shape, end with a still, or show a passing object only at their edge."""

import io
from fractions import Fraction

import av
import numpy as np
import pytest
from tests.jobs.made_videos import make_video, moving

from nextscale.jobs.curate.video.candidates import measure_difference
from nextscale.jobs.curate.video.clips import open_video, split
from nextscale.jobs.curate.video.settings import FrameFilters
from nextscale.jobs.ingest.sources import VideoRecord


def join(*parts):
    """Return a broadcast with 20 frames for each width, height and, optionally, shape of a pixel."""
    return b"".join(
        make_video(
            moving(20, width, height),
            format="mpegts",
            times=[1 + 0.8 * number + n / 25 for n in range(20)],
            aspect=Fraction(*aspect or [1]),
        )
        for number, (width, height, *aspect) in enumerate(parts)
    )


def measure_frames(record):
    """Return the shapes of a record's frames, after checking that the bright square in them is square."""
    with open_video(record) as video:
        frames = [one.pixels_hw3 for one in video.frames(record.start, record.end or 99)]
    for is_bright in (one.min(axis=2) > 200 for one in frames):
        assert is_bright.sum(axis=0).max() == pytest.approx(is_bright.sum(axis=1).max(), abs=2)
    return [one.shape[1::-1] for one in frames]


@pytest.mark.parametrize("crop_bars", [False, True])
def test_each_shape_of_a_video_gives_clips_of_its_own_size(crop_bars):
    sizes = [(96, 64), (64, 96), (96, 64)]
    video = VideoRecord("a", video=join(*sizes))
    assert [measure_frames(clip) for clip in split(video, crop_bars)] == [[size] * 20 for size in sizes]
    assert measure_frames(video) == [(96, 64)] * 60
    (span,) = split(VideoRecord("a", video=video.video, start=1.0, end=1.4), crop_bars)
    assert measure_frames(span) == [(64, 96)] * 10


@pytest.mark.parametrize("later", [(192, 128), (48, 64, 2)])
def test_another_resolution_is_no_change_of_shape(later):
    with open_video(VideoRecord("a", video=join((96, 64), later))) as video:
        assert (len(list(video.frames())), video.reshaped) == (40, None)


@pytest.mark.parametrize("b_frames", ["0", "2"])
@pytest.mark.parametrize("container", ["mov", "mp4", "matroska"])
def test_a_long_last_frame_is_no_damage(tmp_path, container, b_frames):
    muxer = {} if container == "matroska" else {"movflags": "faststart"}
    with av.open(str(tmp_path / "a"), "w", format=container, options=muxer) as file:
        stream = file.add_stream("libx264", rate=10, width=96, height=64, options={"bf": b_frames, "qp": "5"})
        packets = [
            one
            for frame in [*map(av.VideoFrame.from_ndarray, moving(20)), None]
            for one in stream.encode(frame)
        ]
        for packet in packets:
            packet.duration = 30 if packet is packets[-1] else 1
            file.mux(packet)
    data = (tmp_path / "a").read_bytes()
    assert [clip.reason for clip in split(VideoRecord("a", video=data))] == [None]
    with av.open(io.BytesIO(data)) as file:
        cut = [packet.pos for packet in file.demux()][15]
    assert [clip.reason for clip in split(VideoRecord("a", video=data[:cut]))] == [None, "damaged"]


@pytest.mark.parametrize(("left", "differs"), [(0, False), (284, False), (60, True), (150, True)])
def test_an_object_that_barely_reaches_into_a_frame_leaves_it_the_same(left, differs):
    empty = np.random.default_rng(0).integers(60, 120, (240, 320, 3), np.uint8)
    entered = empty.copy()
    entered[100:160, left : left + 36] = 220
    assert (measure_difference(empty, entered) >= FrameFilters().min_difference) == differs
