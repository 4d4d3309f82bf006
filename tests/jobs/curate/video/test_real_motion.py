"""Decisions on footage made from a photograph: shots, overlays, smears, repeated frames and copies."""

import io
from functools import cache
from itertools import combinations

import cv2
import numpy as np
import pytest
from curate.t2i.clean import texture
from curate.video.conftest import recipe_of
from made_videos import make_video
from matplotlib.cbook import get_sample_data
from PIL import Image, ImageDraw, ImageFont
from support import iter_documents

from nextscale.jobs.common.media.videos import Frame
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.video.cuts import find_scenes
from nextscale.jobs.curate.video.flow import dis_flow
from nextscale.jobs.curate.video.motion import measure
from nextscale.jobs.curate.video.select import select
from nextscale.jobs.curate.video.settings import FrameFilters, ResidualMotion
from nextscale.jobs.ingest.sources.settings import VideoFolderSource

WIDTH, HEIGHT, FPS = 240, 160, 10
PORTRAIT = Image.open(get_sample_data("grace_hopper.jpg", asfileobj=False))
PHOTO = np.asarray(PORTRAIT.resize((WIDTH, HEIGHT), box=(0, 60, 512, 400)))
NEWS = "Rain is expected in the north + Markets close higher + " * 2


@cache
def backdrop(seed):
    return np.asarray(texture(np.random.default_rng(seed), WIDTH, HEIGHT))


@cache
def figure(size):
    return PORTRAIT.resize(size)


def with_figure(picture, x, y=40, size=(70, 80)):
    image = Image.fromarray(picture)
    image.paste(figure(size), (round(x), round(y)))
    return np.asarray(image)


def with_text(picture, place, text=NEWS, band=False):
    image = Image.fromarray(picture)
    pen = ImageDraw.Draw(image)
    if band:
        pen.rectangle([0, place[1] - 1, WIDTH, place[1] + 16], fill="navy")
    pen.text(place, text, font=ImageFont.load_default(13), stroke_width=1, stroke_fill="black")
    return np.asarray(image)


def scenes(pictures, fps=FPS):
    small = (cv2.resize(one, (108, 72), interpolation=cv2.INTER_AREA) for one in pictures)
    return find_scenes(Frame(round(number / fps, 3), one) for number, one in enumerate(small))


def test_a_large_figure_that_moves_steadily_is_no_dissolve():
    assert scenes([with_figure(backdrop(0), n - 20, 0, (170, 200)) for n in range(75)], 25) == [(0, 3)]


def test_a_figure_that_enters_an_empty_road_as_the_exposure_changes_is_no_fade():
    road = backdrop(1) * 0.08 + 110
    frames = [with_figure(road.astype(np.uint8), 60, 4 * n - 160, (110, 130)) for n in range(45)]
    assert scenes([(one * (1 - n / 200)).astype(np.uint8) for n, one in enumerate(frames)]) == [(0, 4.5)]


def test_a_jolt_is_no_cut_and_another_picture_is():
    assert scenes([PHOTO] * 10 + [np.roll(PHOTO, 12, axis=1)] * 10) == [(0, 2)]
    assert scenes([PHOTO] * 10 + [backdrop(0)] * 10) == [(0, 1), (1, 2)]


def test_a_cut_to_black_is_a_cut():
    assert scenes([PHOTO] * 10 + [np.zeros_like(PHOTO)] * 10) == [(0, 1), (1, 2)]


def test_a_jump_cut_keeps_the_background_and_is_a_cut():
    left, right = (with_figure(backdrop(0), x, 10, (100, 150)) for x in (5, 135))
    assert scenes([left] * 10 + [right] * 10) == [(0, 1), (1, 2)]


def test_a_pan_from_one_rest_to_another_is_no_transition():
    world = np.hstack([PHOTO, backdrop(2)])
    assert scenes([world[:, x : x + WIDTH] for x in np.clip(np.arange(50) * 10 - 120, 0, WIDTH)]) == [(0, 5)]


EFFECTS = {
    "dissolve": lambda old, new, done: cv2.addWeighted(old, 1 - done, new, done, 0),
    "wipe": lambda old, new, done: np.where((np.arange(HEIGHT) < done * HEIGHT)[:, None, None], new, old),
    "blinds": lambda old, new, done: np.where((np.arange(WIDTH) % 40 < done * 40)[:, None], new, old),
    "uncover": lambda old, new, done: np.hstack([old[:, (x := int(done * WIDTH)) :], new[:, WIDTH - x :]]),
}


@pytest.mark.parametrize("effect", EFFECTS)
@pytest.mark.parametrize("seconds", [1, 4])
def test_the_effect_between_two_slides_is_in_no_scene(effect, seconds):
    old, new = PHOTO, backdrop(3)
    between = [EFFECTS[effect](old, new, done) for done in np.linspace(0, 1, seconds * FPS)]
    (_, end), (start, _) = scenes([old] * 15 + between + [new] * 15)
    assert (end, start) == (pytest.approx(1.5, abs=0.4), pytest.approx(1.5 + seconds, abs=0.4))


def change_of(draw):
    (interval,) = measure([Frame(number / 4, draw(number)) for number in range(9)], dis_flow)
    return interval.change


OVERLAYS = {
    "ticker": lambda picture, n: with_text(picture, (-14 * n, 135), band=True),
    "ticker in the middle": lambda picture, n: with_text(picture, (9 * n - 200, 100)),
    "subtitles": lambda picture, n: with_text(picture, (20, 138), NEWS[n // 2 * 9 :][:30]),
    "clock": lambda picture, n: with_text(picture, (8, 6), f"{n * 137_911_357 % 10**9:09d}", band=True),
    "credits": lambda picture, n: with_text(picture, (10, -8 * n), NEWS.replace(" ", "\n")),
}


@pytest.mark.parametrize("kind", OVERLAYS)
def test_an_overlay_on_a_still_is_no_motion(kind):
    assert change_of(lambda n: OVERLAYS[kind](PHOTO, n)) < ResidualMotion().min_change


@pytest.mark.parametrize(
    "draw",
    [
        lambda n: OVERLAYS["ticker"](with_figure(backdrop(0), 12 * n, 20), n),
        lambda n: with_figure(backdrop(0), 18 * n, 128, (24, 26)),
        lambda n: with_figure(backdrop(0), 25 * n - 80, 50, (150, 60)),
        lambda n: with_figure(backdrop(0), 80, 12 * n - 20, (60, 60)),
    ],
    ids=["under a ticker", "small and at the edge", "wide", "falling"],
)
def test_a_figure_that_moves_is_no_overlay(draw):
    assert change_of(draw) > ResidualMotion().min_change


def walk(seed, count, first=0):
    return [
        with_figure(backdrop(seed), 80 + 80 * np.sin(n / 24), 40 + 30 * np.sin(n / 9))
        for n in range(first, count)
    ]


def smeared(picture, pixels=15):
    return cv2.blur(picture, (pixels, 1))


@pytest.fixture(scope="module")
def curated(curate, tmp_path_factory):
    folder = tmp_path_factory.mktemp("videos")
    videos = {
        "jolt": [smeared(one) if 39 <= n <= 41 else one for n, one in enumerate(walk(1, 62))],
        "shaking": [
            smeared(one, int(np.clip(45 - 4 * abs(n - 20), 1, 15))) for n, one in enumerate(walk(2, 62))
        ],
        "passing": [with_figure(backdrop(3), 45 * n - 340) for n in range(42)],
        "street": walk(4, 70),
        "street-trimmed": walk(4, 66, first=13),
        "street-later": walk(4, 170, first=100),
        "one-frame": [PHOTO],
        "plain": [np.full_like(PHOTO, 128)] * 30,
    }
    for name, frames in videos.items():
        (folder / f"{name}.mp4").write_bytes(make_video(frames, fps=FPS))
    ranks = "curation.video.filters={max_looks_rank: 1, max_clarity_rank: 1}"
    return curate(recipe_of(VideoFolderSource(uri=str(folder)), ranks), tmp_path_factory.mktemp("home"), 1)


def read_documents(curated):
    return {
        document.metadata["source"].partition(".")[0]: (document.metadata["seconds"], media)
        for document, media in iter_documents(curated["interleaved"].folder)
    }


def read_reasons(curated):
    rows = read_catalogue(curated["interleaved"].folder).to_pylist()
    return {row["source"].partition(".")[0]: row["reason"] for row in rows}


def select_frames(curated, name, without=(), **limits):
    clips = kept_rows(read_catalogue(curated["tracked"].folder)).drop_columns(without)
    settings = curated["selected"].settings.model_copy(update={"frame_filters": FrameFilters(**limits)})
    (row,) = (row for row in select(clips, settings).to_pylist() if row["source"].startswith(name))
    return row["frames"]


def test_a_sharp_frame_nearby_replaces_a_smeared_frame(curated):
    seconds, _ = read_documents(curated)["jolt"]
    assert [round(abs(time - 4), 1) for time in seconds if 3 < time < 5] == [0.2]


def test_a_frame_is_left_out_if_all_frames_nearby_are_smeared(curated):
    assert not any(1.3 <= time <= 2.7 for time in read_documents(curated)["shaking"][0])
    lenient = select_frames(curated, "shaking", min_relative_sharpness=0, min_sharpness=0)
    assert any(1.3 <= time <= 2.7 for time in lenient)


def test_no_document_shows_the_same_frame_twice(curated):
    assert read_reasons(curated)["passing"] == "same_frames"
    assert len(select_frames(curated, "passing", min_difference=0)) == 2
    for seconds, media in read_documents(curated).values():
        frames = [np.asarray(Image.open(io.BytesIO(data)), float) for data in media.values()]
        assert min(np.abs(one - other).mean() for one, other in combinations(frames, 2)) > 2
        assert min(np.diff(seconds)) >= 1


def test_frames_are_chosen_from_a_catalogue_of_an_earlier_release(curated):
    assert select_frames(curated, "passing", without=["candidate_times", "frame_comparisons"]) == [0, 2]


def test_a_trimmed_copy_is_rejected_and_later_footage_of_the_same_camera_is_not(curated):
    reasons = read_reasons(curated)
    assert [reasons[f"street{name}"] for name in ("", "-trimmed", "-later")] == [None, "near_duplicate", None]


def test_videos_without_motion_or_texture_are_rejected_with_a_reason(curated):
    reasons = read_reasons(curated)
    assert (reasons["one-frame"], reasons["plain"]) == ("short", "static")
