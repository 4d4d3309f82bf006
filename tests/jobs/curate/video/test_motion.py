"""What counts as motion of the camera, of objects, or as none, on videos whose truth is known."""

from __future__ import annotations

import math
from collections.abc import Callable
from itertools import pairwise

import cv2
import numpy as np
import numpy.typing as npt
import pytest

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.video.flow import dis_flow
from nextscale.jobs.curate.video.motion import CHECKED_PAIRS, Interval, measure
from nextscale.jobs.curate.video.settings import ResidualMotion
from nextscale.jobs.sample_data.scenes.videos import KEEP, frames, sample_video

Pixels = npt.NDArray[np.uint8]

HEIGHT, WIDTH = 160, 240
LEAST = ResidualMotion().min_change


def texture(seed: int, height: int, width: int) -> Pixels:
    noise = np.random.default_rng(seed).normal(size=(height, width, 3))
    smooth = sum(cv2.GaussianBlur(noise, (0, 0), sigma) * sigma for sigma in (2, 6, 18))
    return np.asarray(cv2.normalize(smooth, None, 0, 255, cv2.NORM_MINMAX), np.uint8)


WORLD, THING = texture(0, HEIGHT, 2 * WIDTH), texture(1, 48, 48)


def filmed(change: Callable[[int, Pixels], None], pan: int = 0) -> Interval:
    """Two seconds in which a camera pans by `pan` pixels every quarter of a second."""
    shown = []
    for number in range(9):
        picture = WORLD[:, pan * number : pan * number + WIDTH].copy()
        change(number, picture)
        shown.append(Frame(number / 4, picture))
    (interval,) = measure(shown, dis_flow)
    return interval


def put_thing(picture: Pixels, x: int, y: int = 56) -> None:
    picture[y : y + 48, x : x + 48] = THING


@pytest.mark.integration
@pytest.mark.parametrize(
    ("motion", "side"),
    [
        *((motion, 64) for motion in KEEP),
        *(pytest.param(motion, 256, marks=() if "pan" in motion else pytest.mark.chaos) for motion in KEEP),
    ],
)
def test_the_scene_must_change_not_the_camera(motion: str, side: int) -> None:
    video = sample_video(7, list(KEEP).index(motion), motion)
    change = max(interval.change for interval in measure(frames(video, side, 4), dis_flow))
    assert (change >= LEAST) == video.keep


@pytest.mark.integration
def test_the_camera_is_measured_apart_from_what_moves() -> None:
    pan = filmed(lambda _, picture: None, pan=5)
    assert pan.camera_kind == "pan"
    assert pan.camera == pytest.approx(4 * 5 / math.hypot(HEIGHT, WIDTH), rel=0.05)
    assert pan.change < LEAST

    both = filmed(lambda number, picture: put_thing(picture, 20, 20 + 8 * number), pan=5)
    assert both.camera == pytest.approx(pan.camera, rel=0.05)
    area = 48 * 48 / (HEIGHT * WIDTH)
    assert 0.5 * area < both.change < 2 * area
    assert both.speed == pytest.approx(4 * math.hypot(5, 8) / math.hypot(HEIGHT, WIDTH), rel=0.2)


@pytest.mark.integration
def test_near_things_that_pass_faster_are_parallax() -> None:
    near = filmed(lambda number, picture: put_thing(picture, 150 - 8 * number), pan=5)
    assert near.change < LEAST
    same_before_static_camera = filmed(lambda number, picture: put_thing(picture, 150 - 8 * number))
    assert same_before_static_camera.change > LEAST


def test_logos_and_black_bars_stay_while_the_camera_moves() -> None:
    def overlay(_: int, picture: Pixels) -> None:
        picture[:16] = picture[-16:] = 0
        cv2.putText(picture, "NEWS", (150, 45), cv2.FONT_HERSHEY_SIMPLEX, 0.8, (255, 255, 255), 2)

    assert filmed(overlay, pan=5).change < LEAST


def test_equal_frames_need_no_flow() -> None:
    def never(before: Pixels, after: Pixels) -> npt.NDArray[np.float32]:
        raise AssertionError("flow was computed")

    (interval,) = measure([Frame(number / 4, WORLD) for number in range(5)], never)
    assert (interval.start, interval.end, interval.change, interval.camera_kind) == (0, 1, 0, "static")


def test_intervals_follow_the_clock_whatever_the_frame_rate() -> None:
    for fps in (3, 8, 10, 30):
        shown = (Frame(5 + number / fps, WORLD[:, :WIDTH]) for number in range(5 * fps + 1))
        found = measure(shown, dis_flow)
        assert [interval.start for interval in found] == pytest.approx([5, 7, 9], abs=1 / fps)
        assert found[-1].end == pytest.approx(10, abs=0.25)
        assert all(one.end == two.start for one, two in pairwise(found))


def test_less_than_two_frames_have_no_motion() -> None:
    assert measure([], dis_flow) == measure([Frame(0, WORLD)], dis_flow) == ()


@pytest.mark.parametrize("size", [(1, 1), (16, 400), (37, 53)])
def test_frames_of_any_size(size: tuple[int, int]) -> None:
    shown = [Frame(number / 4, texture(number, *size)) for number in range(3)]
    assert 0 <= measure(shown, dis_flow)[0].change <= 1


def test_the_slow_flow_checks_a_few_pairs_and_only_if_something_moves() -> None:
    checked = []

    def check(before, after):
        checked.append(len(before))
        return dis_flow(before, after)

    pan = [Frame(n / 4, WORLD[:, 6 * n : 6 * n + WIDTH].copy()) for n in range(9)]
    assert (measure(pan, dis_flow, check), checked) == (measure(pan, dis_flow), [])
    for number, frame in enumerate(pan):
        put_thing(frame.pixels_hw3, 20 + 12 * number)
    (found,), (quick,) = measure(pan, dis_flow, check), measure(pan, dis_flow)
    assert checked == [CHECKED_PAIRS] * 2  # Forwards and backwards.
    assert (found.start, found.end, found.change) == (0, 2, pytest.approx(quick.change, rel=0.1))
    assert found.camera == pytest.approx(quick.camera, rel=0.1)


def test_the_slow_flow_overrules_a_quick_flow_that_misses_all_motion() -> None:
    def blind(before, after):
        return np.zeros((*before.shape[:3], 2), np.float32)

    pan = [Frame(n / 4, WORLD[:, 6 * n : 6 * n + WIDTH].copy()) for n in range(9)]
    (wrong,), (right,) = measure(pan, blind), measure(pan, blind, dis_flow)
    assert (wrong.camera_kind, right.camera_kind) == ("static", "pan")
    assert right.change < LEAST
    for number, frame in enumerate(pan):
        put_thing(frame.pixels_hw3, 20 + 12 * number)
    assert measure(pan, blind)[0].change < LEAST < measure(pan, blind, dis_flow)[0].change
