"""The dialogues about scenes are true of their images."""

import io
import re
from itertools import pairwise

import pytest
from PIL import Image

from nextscale.jobs.sample_data.scenes.find import find_shapes
from nextscale.jobs.sample_data.scenes.source import dialogues
from nextscale.jobs.sample_data.scenes.world import COLORS, KINDS, is_held_out, place_name

LOOK = rf"({'|'.join(COLORS)}) ({'|'.join(KINDS)})"


def is_true(turns, png):
    regions = find_shapes(Image.open(io.BytesIO(png))).regions
    assert not any(is_held_out(one.kind, one.color, one.x, one.y) for one in regions)
    seen = {(place_name(one.x, one.y), one.color, one.kind) for one in regions}
    if turns[0] == "<image>":
        return set(re.findall(LOOK, turns[1])) == {one[1:] for one in seen}
    if turns[0] == "Where is each shape?":
        parts = (
            re.fullmatch(rf"the (.*(?:shape|{'|'.join(KINDS)})) (.+)", one) for one in turns[1].split(", ")
        )
        named = [({*one[1].split()} & {*COLORS, *KINDS}, one[2]) for one in parts]
        return all(any(place == at and words <= {*look} for place, *look in seen) for words, at in named)
    gone = set(re.findall(rf"(\w[\w ]*): {LOOK}", turns[1].partition(" to ")[0]))
    found = (
        any(
            place == answer and {*re.findall(r"\w+", question)} & {*COLORS, *KINDS} <= {*look}
            for place, *look in seen
        )
        for question, answer in zip(turns[2::2], turns[3::2], strict=True)
    )
    return gone <= seen and all(found)


@pytest.mark.integration
@pytest.mark.parametrize("listing", [False, True])
def test_answers_are_true_of_their_image_and_not_of_the_next(listing):
    made = list(dialogues(24, seed=1, listing=listing))
    assert any(one["turns"][0] == "Where is each shape?" for one in made) == listing
    assert all(is_true(one["turns"], *one["images"]) for one in made)
    assert sum(is_true(one["turns"], *other["images"]) for one, other in pairwise(made)) < 3


def test_shards_divide_the_same_dialogues():
    whole = list(dialogues(5))
    assert [list(dialogues(5, shard=shard, shards=2)) for shard in (0, 1)] == [whole[::2], whole[1::2]]
