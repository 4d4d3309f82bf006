"""Transition texts that say nothing, or repeat an earlier text, are left out of a document."""

import pytest

from nextscale.jobs.curate.video.documents import drop_useless_texts

CAPTION, FIRST = "A red car on a grey road.", "The car drives from left to right."


@pytest.mark.parametrize(
    "text",
    [
        "Cars.",
        "A car",
        "car car car, car!",
        "汽车。",
        "the CAR drives from left to right",
        "A red car.",
        None,
    ],
)
def test_a_useless_text_is_left_out(text):
    assert drop_useless_texts([CAPTION, FIRST, text]) == [CAPTION, FIRST, None]


@pytest.mark.parametrize("text", ["The car drives from right to left.", "The car leaves.", "汽车向左驶去。"])
def test_a_text_that_says_something_new_stays(text):
    assert drop_useless_texts([CAPTION, FIRST, text]) == [CAPTION, FIRST, text]


def test_a_caption_may_be_short_or_missing():
    for caption in ("Cars.", None):
        assert drop_useless_texts([caption, FIRST]) == [caption, FIRST]
