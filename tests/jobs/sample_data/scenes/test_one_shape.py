"""The scenes with one shape: their sources, their planted faults, and tests that no source gives away."""

import io
import json
from collections import Counter
from itertools import pairwise
from statistics import fmean

import pytest
from PIL import Image

from nextscale.jobs.ingest.sources.read import read_records
from nextscale.jobs.ingest.sources.settings import (
    SceneAlbumsSource,
    SceneEditsSource,
    ScenesSource,
    SceneVideosSource,
)
from nextscale.jobs.sample_data.scenes import one_shape
from nextscale.jobs.sample_data.scenes.checks import join_texts, list_images
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.one_shape_tasks import SIZE, list_tasks
from nextscale.jobs.sample_data.scenes.oracle import SceneOracle
from nextscale.jobs.sample_data.scenes.source import list_shards
from nextscale.jobs.sample_data.scenes.tasks import TEST_SEED
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, KINDS, Scene, Shape

TASKS = {task.name: task for task in list_tasks()}


def read_all(kind, count, **options):
    source = kind(count=count, size=SIZE, one_shape=True, **options)
    return [record for shard in list_shards(source, ()) for record in read_records(source, shard, 1 << 30)]


def decode(png):
    return Image.open(io.BytesIO(png)).convert("RGB")


def solve(example):
    """Solve a test from its request alone, as a perfect model would."""
    images, words = list_images(example.request), join_texts(example.request).replace(".", " ").split()
    kind = color = background = None
    if images:
        found = find_shapes(images[0])
        kind, color, background = found.regions[0].kind, found.regions[0].color, found.background
    kind, color, background = (
        next((word for word in words if word in names), seen)
        for names, seen in ((KINDS, kind), (COLORS, color), (BACKGROUNDS, background))
    )
    if example.mode == "text":
        return [f"a {color} {kind} on a {background} background"]
    x = 0.5 + 0.25 * (("right" in words) - ("left" in words))
    return [draw(Scene((Shape(kind, color, "large", x, 0.5, 0.47),), background), SIZE)]


@pytest.mark.parametrize("name", TASKS)
def test_a_perfect_model_passes_but_needs_the_right_input_and_cannot_copy_it(name):
    tests = TASKS[name].make_examples(TEST_SEED, 40)
    controls = [one.with_input_of(other) for one, other in pairwise(tests)]
    assert all(one.check(solve(one)) for one in tests[:8])
    assert fmean(one.check(solve(one)) for one in controls) < TASKS[name].chance + 0.1
    assert not any(one.check(one.request) for one in tests[:8])


def test_a_true_but_incomplete_description_is_wrong():
    (test,) = TASKS["describe"].make_examples(TEST_SEED, 1)
    (whole,) = solve(test)
    _, color, kind, *_ = whole.split()
    assert not test.check([f"a {color} {kind}"])
    assert not test.check([whole.replace(f"{color} ", "", 1)])


def test_no_source_has_a_prompt_or_an_image_of_the_tests():
    prompts = {one.question[0] for one in TASKS["generate"].make_examples(TEST_SEED, 120)}
    images = {one.question[0].tobytes() for one in TASKS["describe"].make_examples(TEST_SEED, 120)}
    records = read_all(ScenesSource, 600, seed=TEST_SEED)
    assert len(prompts) == len(images) == len(one_shape.LOOKS)
    assert prompts.isdisjoint(one.caption for one in records)
    assert images.isdisjoint(decode(one.image).tobytes() for one in records)
    # The records are dense enough to collide if nothing were reserved.
    assert len({one.image for one in records if one.caption}) < len(records) - len(records) // 50


def test_the_planted_records_are_the_only_bad_ones():
    blank = [
        n for n, one in enumerate(read_all(ScenesSource, 50)) if not find_shapes(decode(one.image)).regions
    ]
    assert blank == [49]

    oracle = SceneOracle()
    for edit in read_all(SceneEditsSource, 20, wrong=0.3):
        truth = json.loads(edit.truth)
        is_right = all(passed for _, passed in oracle.claims(decode(edit.output), truth["after"]))
        assert is_right == (truth["wrong"] is None)

    first, *others = read_all(SceneAlbumsSource, 4, album_pictures=4)
    assert [oracle.subject(first.truth, one.truth)[2] for one in others] == [True, True, False]

    truths = [json.loads(one.truth) for one in read_all(SceneVideosSource, 20)]
    stories = Counter(oracle.story(one, [0, 2])[1] for one in truths)
    assert stories.pop("Nothing changes.") == sum(not one["keep"] for one in truths) == 1
    assert set(stories) == {"The shape moves to the left.", "The shape moves to the right."}


@pytest.mark.parametrize(
    ("kind", "options"),
    [
        (ScenesSource, {"hold_out": True}),
        (ScenesSource, {"generator": 1}),
        (SceneEditsSource, {"tasks": {"lighting": 1}}),
        (SceneVideosSource, {"only": "step"}),
    ],
)
def test_options_of_the_scenes_with_several_shapes_are_refused(kind, options):
    kind(count=1, **options)
    with pytest.raises(ValueError, match="one_shape"):
        kind(count=1, one_shape=True, **options)
