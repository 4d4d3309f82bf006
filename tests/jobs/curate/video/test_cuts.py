"""Where scenes begin and end: at cuts and dissolves, not at flashes and in fast motion."""

from itertools import pairwise

import numpy as np
import pytest
from made_videos import Pixels

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.video.cuts import find_scenes
from nextscale.jobs.curate.video.fades import find_fades, measure_contrast, measure_gain
from nextscale.jobs.curate.video.likeness import Thumbnail
from nextscale.jobs.sample_data.scenes.videos import KEEP, frames, sample_video

FPS = 25


def scene(number: int, count: int, speed: float = 0.2) -> list[Pixels]:
    """A detailed picture, different for each number, over which a camera pans by `speed` pixels a frame."""
    rng = np.random.default_rng(number)
    coarse_yx3 = rng.integers(0, 256, (12, 40, 3)).astype(np.float64)
    world_hw3 = np.kron(coarse_yx3, np.ones((8, 8, 1)))
    places = (round(speed * step) % (320 - 128) for step in range(count))
    return [world_hw3[:72, place : place + 128].astype(np.uint8) for place in places]


def scenes(pictures: list[Pixels], fps: float = FPS) -> list[tuple[int, int]]:
    """First frame, and first frame after the end, of each scene."""
    shown = [Frame(round(number / fps, 3), picture) for number, picture in enumerate(pictures)]
    return [(round(start * fps), round(end * fps)) for start, end in find_scenes(iter(shown))]


def test_cuts() -> None:
    pictures = scene(1, 30) + scene(2, 8) + scene(3, 40)
    assert scenes(pictures) == [(0, 30), (30, 38), (38, 78)]
    assert scenes(pictures, fps=8) == [(0, 30), (30, 38), (38, 78)]


def test_times_count_not_numbers() -> None:
    pictures = scene(1, 20) + scene(2, 20)
    moments = [0.1 * number if number < 20 else 30 + 0.02 * number for number in range(40)]
    found = find_scenes(Frame(round(time, 3), one) for time, one in zip(moments, pictures, strict=True))
    assert found == [(0.0, 30.4), (30.4, 30.8)]


@pytest.mark.parametrize("length", [8, 15, 25, 35])
def test_what_dissolves_is_in_no_scene(length: int) -> None:
    before, after = scene(1, 40 + length), scene(2, 40 + length)
    shares = np.linspace(0, 1, length)
    mixed = [
        (a * (1 - share) + b * share).astype(np.uint8)
        for a, b, share in zip(before[40:], after[:length], shares, strict=True)
    ]
    first, second = scenes([*before[:40], *mixed, *after[length:]])
    assert first == (0, pytest.approx(40, abs=6))
    assert second == (pytest.approx(40 + length, abs=6), 80 + length)


@pytest.mark.parametrize("length", [1, 3, 6])
def test_a_flash_is_no_cut(length: int) -> None:
    pictures = scene(1, 60)
    for number in range(30, 30 + length):
        pictures[number] = np.clip(pictures[number].astype(int) + 190, 0, 255).astype(np.uint8)
    assert scenes(pictures) == [(0, 60)]


def test_a_fade_to_black_ends_a_scene() -> None:
    shares = np.linspace(1, 0, 20)[:, None, None, None]
    out = list((np.stack(scene(1, 20)) * shares).astype(np.uint8))
    back = list((np.stack(scene(2, 20)) * shares[::-1]).astype(np.uint8))
    found = scenes(scene(1, 30) + out + back + scene(2, 30))
    assert all(end <= 54 or start >= 46 for start, end in found)
    assert (found[0][0], found[-1][1]) == (0, 100)


def faded(pictures: list[Pixels], shares: np.ndarray, colour: tuple[int, int, int]) -> list[Pixels]:
    mixed = (
        np.stack(pictures) * shares[:, None, None, None]
        + np.multiply.outer(1 - shares, colour)[:, None, None]
    )
    return list(mixed.astype(np.uint8))


@pytest.mark.parametrize("colour", [(0, 0, 0), (255, 255, 255), (200, 30, 30)])
@pytest.mark.parametrize(("length", "least", "logo"), [(4, 0, False), (20, 0, True), (30, 0.25, False)])
def test_fades_from_and_to_any_colour_are_in_no_scene(colour, length, least, logo) -> None:
    ramp = np.linspace(least, 1, length, endpoint=False)
    pictures = faded(scene(1, 2 * length + 20), np.concatenate([ramp, np.ones(20), ramp[::-1]]), colour)
    for picture in pictures if logo else ():
        picture[4:10, 4:18] = (250, 250, 0)
    ((start, end),) = scenes(pictures, fps=10)
    assert length <= start <= length + 3
    assert length + 17 <= end <= length + 20


def test_a_dark_scene_and_a_cloud_are_no_fades() -> None:
    assert scenes(faded(scene(1, 30), np.full(30, 0.1), (0, 0, 0))) == [(0, 30)]
    assert scenes(faded(scene(1, 60), np.linspace(1, 0.6, 60), (0, 0, 0))) == [(0, 60)]


def test_a_subject_that_leaves_a_plain_background_is_no_fade() -> None:
    pictures = [np.full((72, 128, 3), 240, np.uint8) for _ in range(70)]
    for number, picture in enumerate(pictures):
        picture[20:45, 60 + number : 100 + number] = 30
    contrasts = [measure_contrast(Frame(0, one)) for one in pictures]
    gains = [0, *(measure_gain(*pair) for pair in pairwise(Thumbnail(Frame(0, one)) for one in pictures))]
    times = [number / FPS for number in range(70)]
    assert find_fades(times, contrasts, gains, 70 / FPS) == []
    assert find_fades(times, contrasts, [0, *np.diff(np.log1p(contrasts))], 70 / FPS)


@pytest.mark.parametrize("speed", [0, 2, 8, 24])
def test_a_camera_that_pans_makes_no_cut(speed: int) -> None:
    assert scenes(scene(1, 7 if speed == 24 else 24, speed)) == [(0, 7 if speed == 24 else 24)]


def test_nothing_and_one_frame() -> None:
    assert scenes([]) == []
    assert scenes(scene(1, 1)) == [(0, 1)]


@pytest.mark.parametrize("motion", KEEP)
def test_generated_videos(motion: str) -> None:
    video = sample_video(1, 2, motion)
    found = find_scenes(frames(video, 72))
    assert len(found) == (2 if motion == "cut" else 1)
    if motion == "cut":
        assert found[0][1] == pytest.approx(video.begin, abs=0.126)
