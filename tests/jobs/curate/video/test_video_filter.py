"""Decisions from stored scores: places in small and large drops, copies, classes, scores of the source."""

from __future__ import annotations

import json
from functools import cache
from typing import Any

import numpy as np
import pyarrow as pa
import pytest
from PIL import Image

from nextscale.jobs.curate.pictures.measures import measure
from nextscale.jobs.curate.pictures.settings import Duplicates
from nextscale.jobs.curate.video.filter import decide
from nextscale.jobs.curate.video.score import SCHEMA, judge_source_scores
from nextscale.jobs.curate.video.settings import SourceScores, VideoFilters, VideoFilterSettings
from nextscale.jobs.ingest.sources import VideoRecord
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.pipelines.workspace.recipes.reading import read_recipe

PAPER = read_recipe(str(list_shipped_files()["paper-7b"])).curation.video
ALL = VideoFilters()


@cache
def measure_noise(seed: int) -> dict[str, Any]:
    cells = np.random.default_rng(seed).integers(0, 255, (8, 8, 3), np.uint8)
    return measure(Image.fromarray(cells).resize((96, 96), Image.Resampling.BICUBIC))


def clips(count: int, **more: Any) -> list[dict[str, Any]]:
    """Clips of different videos that look different, from the worst to the best."""
    found = []
    for number in range(count):
        row = {"sample_id": number, "source": f"{number:03d}.mp4#t=0.000-5.000", "start": 0.0, "end": 5.0}
        row |= {"width": 96, "height": 96, "bytes": 1, "aesthetic": float(number), "rated": False}
        row["sha256"] = str(number)
        found.append(measure_noise(number) | row | {"sharpness": float(number)} | more)
    return found


def decided(
    rows: list[dict[str, Any]], filters: VideoFilters = ALL
) -> tuple[list[str | None], dict[str, Any]]:
    settings = VideoFilterSettings(filters=filters, duplicates=Duplicates(), classes=PAPER.classes)
    catalogue, quotas = decide(pa.Table.from_pylist(rows, schema=SCHEMA), settings, 0)
    return catalogue["reason"].to_pylist(), quotas


@pytest.mark.parametrize(("count", "kept"), [(1, 1), (5, 5), (10, 6), (20, 6), (50, 15)])
def test_the_best_clips_stay_and_small_drops_lose_fewer(count: int, kept: int) -> None:
    reasons, _ = decided(clips(count), VideoFilters(max_looks_rank=0.3, max_clarity_rank=1))
    assert reasons == ["plain"] * (count - kept) + [None] * kept


@pytest.mark.parametrize("fault", [{"end": 1.0}, {"width": 8}])
def test_rejected_clips_take_no_place(fault: dict[str, Any]) -> None:
    rows = clips(40)
    alone, _ = decided(rows[:10], PAPER.filters)
    among_better, _ = decided([*rows[:10], *(row | fault for row in rows[10:])], PAPER.filters)
    assert among_better[:10] == alone == ["plain"] * 4 + [None] * 6


def test_plain_clips_take_no_place_among_the_sharp_ones() -> None:
    rows = [row | {"sharpness": -row["aesthetic"]} for row in clips(60)]
    reasons, _ = decided(rows, VideoFilters(max_looks_rank=0.5, max_clarity_rank=0.5))
    assert reasons == ["plain"] * 30 + [None] * 15 + ["unclear"] * 15


def test_clips_that_their_source_rates_are_not_judged_again() -> None:
    reasons, _ = decided(
        [*clips(30), *clips(1, source="a", rated=True, aesthetic=-1.0, sharpness=-1.0)], PAPER.filters
    )
    assert reasons[-1] is None


def test_copies_in_other_videos_go_but_a_fixed_camera_may_repeat_itself() -> None:
    (one,) = clips(1)
    later = {"start": 5.0, "end": 10.0}
    same = one | later | {"sample_id": 1, "source": "000.mp4#t=5.000-10.000"}
    copies = [one | {"source": "copy.mp4#t=0.000-5.000"}, same | {"source": "copy.mp4#t=5.000-10.000"}]
    other = one | {"sample_id": 2, "source": "other.mp4#t=0.000-5.000", "sha256": "other"}
    reasons, _ = decided([one, same, *copies, other])
    assert reasons == [None, None, *3 * ["near_duplicate"]]


def test_rows_of_a_list_that_name_one_video_are_clips_of_one_video() -> None:
    (one,) = clips(1, source="list.csv#000000001#t=0.000-5.000")
    next_row = one | {"source": "list.csv#000000002#t=5.000-10.000", "start": 5.0, "end": 10.0}
    assert decided([one, next_row])[0] == [None, None]


def test_half_of_the_people_and_half_of_the_news_go() -> None:
    rows = clips(12)
    for number, row in enumerate(rows):
        row["caption"] = ("A man runs.", "The evening news.", "A tree.")[number % 3]
    reasons, quotas = decided(rows)
    assert [reasons[kind::3].count("over_quota") for kind in range(3)] == [2, 2, 0]
    assert quotas == {name: {"available": 4, "quota": 2} for name in ("person", "television news broadcast")}


@pytest.mark.parametrize(
    ("scores", "reason"),
    [
        (None, None),
        ({"aesthetic_score": 5, "clarity_score": 0.9, "motion_score": 5}, None),
        ({"aesthetic_score": 4.2, "clarity_score": 0.1}, "low_aesthetic"),
        ({"clarity_score": "none"}, "low_clarity"),
    ],
)
def test_scores_of_the_source(scores: dict[str, Any] | None, reason: str | None) -> None:
    verdict = judge_source_scores(VideoRecord("a", metadata=scores and json.dumps(scores)), SourceScores())
    assert (verdict and verdict[0]) == reason
