"""Curation foresees exactly the images that extraction leaves out as too small."""

import re

import numpy as np
import pytest
from PIL import Image
from stage_outputs import folder_recipe, output_of, verdict_of

from nextscale.jobs.common.media.images import DecodeError, require_size
from nextscale.model.scales import nearest

SIZES = np.random.default_rng(0).integers(64, 200, (200, 2)).tolist()
ROWS = [{"width": width, "height": height} for width, height in SIZES]


def left_out(sizes, recipe):
    number, schedules = 0, recipe.levels["256"].schedules()
    for size in sizes:
        schedule = nearest(schedules, *size)
        try:
            require_size(Image.new("1", size), schedule.width, schedule.height)
        except DecodeError:
            number += 1
    return number


def test_the_count_is_that_of_extraction_and_each_fix_works(tmp_path):
    recipe = folder_recipe()
    rejected = {"width": 1, "height": 1, "reason": "small"}
    verdict = verdict_of("large_enough", output_of(tmp_path, recipe, "t2i/filtered", [*ROWS, rejected]))
    assert not verdict.passed
    assert f"leave out {left_out(SIZES, recipe)} of 200 records as too_small at level 256" in verdict.why
    level, limit = re.findall(r"(\S+=\d+) \(now", verdict.why)
    assert left_out(SIZES, folder_recipe(level)) == 0
    side = folder_recipe(limit).curation.t2i.filters.min_side
    assert left_out([size for size in SIZES if min(size) >= side], recipe) == 0


@pytest.mark.parametrize(
    ("key", "small", "large"),
    [
        ("video/filtered", 100, 128),
        ("subject/grouped", 100, 128),
        ("thinking/triplets", 100, 128),
        ("edit/synthetic", 100, 128),
        ("edit/size_matched", [300, 100], [100, 300]),
    ],
)
def test_a_family_is_warned_of_only_if_it_is_trained_on(tmp_path, key, small, large):
    sources = ["sources.video={uri: a}", "sources.edit={kind: uniworld, uri: a}"]
    sources += ["sources.thinking={kind: jsonl, uri: a}", "curation.thinking={}"]
    mixed = folder_recipe(*sources, f"stages.alignment.mixture={{{key.partition('/')[0]}: 1}}")
    cases = [(mixed, small), (mixed, large), (folder_recipe(*sources), small)]
    outputs = (
        output_of(tmp_path / str(number), recipe, key, [{"width": side, "height": side}])
        for number, (recipe, side) in enumerate(cases)
    )
    assert [verdict_of("large_enough", output).passed for output in outputs] == [False, True, True]
