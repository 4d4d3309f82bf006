"""Videos of the world are pure functions of (seed, index), and what is said about them is true."""

from __future__ import annotations

from itertools import pairwise

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from nextscale.jobs.sample_data.scenes.videos import KEEP, STEP, frames, sample_video, transition


@given(st.integers(0, 2**31), st.integers(0, 2**31))
def test_scenes_change_exactly_in_videos_to_keep(seed: int, index: int) -> None:
    video = sample_video(seed, index)
    assert video == sample_video(seed, index)
    assert video.keep == KEEP[video.motion] == (video.scene(0) != video.scene(video.seconds))
    assert (transition(video, 0, video.seconds) == "Nothing changes.") != video.keep
    assert transition(video, 0, 0) == "Nothing changes."


@pytest.mark.parametrize("motion", KEEP)
def test_pictures_differ_unless_nothing_moves(motion: str) -> None:
    video = sample_video(0, 3, motion)
    shown = list(frames(video, 64, 2))
    assert [frame.time for frame in shown] == [number / 2 for number in range(int(2 * video.seconds))]
    assert all(frame.pixels_hw3.shape == (64, 64, 3) for frame in shown)
    differ = [bool((a.pixels_hw3 != b.pixels_hw3).any()) for a, b in pairwise(shown)]
    assert any(differ) == (motion != "static")
    again = list(frames(video, 64, 2))
    assert all(np.array_equal(a.pixels_hw3, b.pixels_hw3) for a, b in zip(shown, again, strict=True))


def test_transitions_name_what_moves_and_where() -> None:
    video = sample_video(0, 7, "object")
    before, after = video.before.shapes[0], video.after.shapes[0]
    text = transition(video, 0, video.seconds)
    assert f"{before.color} {before.kind} moves" in text
    sideways = abs(after.x - before.x) > abs(after.y - before.y)
    assert ("to the" in text) == sideways


@given(st.integers(0, 2**31))
def test_a_step_moves_one_shape_by_one_cell_between_the_first_and_the_last_sampled_frame(seed):
    video = sample_video(seed, 0, STEP)
    pairs = zip(video.scene(0).shapes, video.scene(video.seconds - 0.25).shapes, strict=True)
    *resting, moved = sorted(abs(new.x - old.x) + abs(new.y - old.y) for old, new in pairs)
    assert video.keep
    assert not any(resting)
    assert moved == pytest.approx(0.25, abs=0.02)
