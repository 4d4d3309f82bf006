"""Black bars are found in encoded videos, nothing else is taken for them, and no stage sees them."""

import io

import cv2
import numpy as np
import pytest
from made_videos import make_video, moving
from PIL import Image
from support import iter_documents

from nextscale.jobs.curate.video.clips import box_of, cropped, open_video, split
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

FRAMES = moving(10)
"""96 x 64 pixels."""


def padded(frames, top=0, bottom=0, left=0, right=0, colour=0):
    return [np.pad(one, ((top, bottom), (left, right), (0, 0)), constant_values=colour) for one in frames]


def darkened(frames, rows):
    frames = np.array(frames)
    frames[:, rows] //= 20
    return list(frames)


def subtitled(frames):
    return [cv2.putText(one, "Hello there", (6, 92), 0, 0.4, (255, 255, 255)) for one in frames]


def clips_of(frames, crop_bars=True, fps=5):
    return list(split(VideoRecord("a.mp4", make_video(frames, fps=fps)), crop_bars))


@pytest.mark.parametrize(
    ("frames", "box"),
    [
        pytest.param(padded(FRAMES, 16, 16), (0, 16, 96, 80), id="letterbox"),
        pytest.param(padded(FRAMES, 0, 0, 100, 100), (100, 0, 196, 64), id="upright video"),
        pytest.param(padded(FRAMES, 20, 20, 40, 40), (40, 20, 136, 84), id="all sides"),
        pytest.param(padded(FRAMES, 8, 22), (0, 8, 96, 72), id="unequal"),
        pytest.param(padded(FRAMES, 16, 16, colour=16), (0, 16, 96, 80), id="black of the wrong range"),
        pytest.param(subtitled(padded(FRAMES, 16, 32)), (0, 16, 96, 80), id="subtitles"),
        pytest.param(
            padded(darkened(FRAMES, slice(40)), 16, 16), (0, 16, 96, 80), id="night sky in a letterbox"
        ),
        pytest.param(FRAMES, None, id="no bars"),
        pytest.param(darkened(FRAMES, slice(20)), None, id="night sky"),
        pytest.param(darkened(FRAMES, slice(None)), None, id="black"),
        pytest.param(padded(FRAMES, 16, 16, colour=255), None, id="white page"),
        pytest.param(
            [cv2.circle(0 * one, (48, 32), 26, (255, 255, 255), -1) for one in FRAMES], None, id="moon"
        ),
    ],
)
def test_only_bars_are_cropped(frames, box):
    assert [box_of(clip) for clip in clips_of(frames)] == [box]


def test_nothing_is_cropped_unless_the_recipe_says_so():
    assert [box_of(clip) for clip in clips_of(padded(FRAMES, 16, 16), crop_bars=False)] == [None]


def test_each_scene_has_its_own_bars():
    full = [255 - one for one in moving(10, 96, 96)]
    assert [box_of(clip) for clip in clips_of(padded(FRAMES, 16, 16) + full)] == [(0, 16, 96, 80), None]


@pytest.mark.parametrize("fps", [5, 0.5], ids=["short", "long"])
def test_a_dark_scene_has_the_bars_of_its_video(fps):
    dark = darkened(FRAMES, slice(None))
    first, *later = clips_of(padded(dark + FRAMES, 16, 16), fps=fps)
    assert {box_of(clip) for clip in (first, *later)} == {(0, 16, 96, 80)}
    assert later


def test_a_cropped_video_is_scaled_by_its_own_size():
    record = VideoRecord("a.mp4", make_video(padded(FRAMES, 16, 16, 8, 8)))
    with open_video(cropped(record, (8, 16, 104, 80))) as video:
        small = next(video.frames(short_side=32)).pixels_hw3
        assert (video.width, video.height, small.shape) == (96, 64, (32, 48, 3))
        assert small.max(axis=2).min() > 40
        with pytest.raises(ValueError, match="not inside"):
            video.crop((0, 0, 113, 10))


def test_the_recipe_folder_keeps_ones_own_videos_without_their_bars(curate, tmp_path):
    (tmp_path / "videos").mkdir()
    (tmp_path / "videos/a.mp4").write_bytes(make_video(padded(moving(30), 16, 16), fps=10))
    recipe = read_recipe(str(SHIPPED / "folder.yaml"), [f"sources.video.uri={tmp_path / 'videos'}"])
    stages = curate(recipe, tmp_path / "home", workers=1)
    assert stages["scored"].kept().select(["width", "height", "frame"]).to_pylist() == [
        {"width": 96, "height": 64, "frame": 0}
    ]
    ((_, media),) = iter_documents(stages["interleaved"].folder)
    frames = [np.asarray(Image.open(io.BytesIO(data))) for data in media.values()]
    assert {frame.shape for frame in frames} == {(64, 96, 3)}
    assert np.abs(frames[0] - FRAMES[0].astype(int)).mean() < 5
