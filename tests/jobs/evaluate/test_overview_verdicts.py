"""The verdicts on the overview's results."""

from dataclasses import replace

import pytest

from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.jobs.evaluate.overview.verdicts import judge_result
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.world import SIZES, Scene, Shape

STAR = Shape("star", "red", "medium", 0.5, 0.5, SIZES["medium"])
STAR_ABOVE, CROSS = replace(STAR, y=0.25), replace(STAR, kind="cross", y=0.25)


def show(shape, background="white"):
    return draw(Scene((shape,), background), 64)


def judge(prompt, target, result, source="scenes:0/64#000000001", **metadata):
    segments = (TextSegment(text="unused"),)
    document = Document(
        sample_id=1, family="text", segments=segments, metadata={"source": source, **metadata}
    )
    return judge_result(document, prompt, target, result)


RIDDLE = "Blood is red, a shape with five points is a star: a red star on a white background."
SUBJECT = "Show the same shape again: a shape at the top on a black background."
EDITED = {"after": {"tag": "replace", "include": [{"class": "cross"}]}}
FADE, FADED = "Fade everything halfway to white.", show(STAR, "black").point(lambda value: (value + 255) / 2)
LIT = {"after": {"tag": "lighting", "include": [{"class": "star"}], "background": "gray"}}


@pytest.mark.parametrize(
    ("prompt", "target", "right", "wrong", "metadata"),
    [
        (["a red star"], [show(STAR)], [show(STAR_ABOVE, "black")], [show(CROSS)], {}),
        ([show(STAR)], ["a star"], ["a medium red star"], ["a blue star"], {}),
        ([show(STAR), "What colour is the star?"], ["Red."], ["Red."], ["Blue."], {}),
        ([show(STAR), "Make it a cross"], [show(CROSS)], [show(CROSS)], [show(STAR)], {"truth": EDITED}),
        ([show(STAR, "black"), FADE], [FADED], [FADED], [show(STAR, "gray")], {"truth": LIT}),
        (
            [show(STAR), SUBJECT],
            [show(STAR_ABOVE, "black")],
            [show(STAR_ABOVE, "black")],
            [show(CROSS, "black")],
            {"subject": "a shape"},
        ),
        ([show(STAR), "The red star moves up."], [show(STAR_ABOVE)], [show(STAR_ABOVE)], [show(STAR)], {}),
        (["It shows a star. That makes"], ["one shape."], [" one in all"], [" two shapes"], {}),
        (["It shows a red star. That makes"], ["one."], [" one."], [" one. There is nothing red in it."], {}),
        (["Draw a riddle."], [RIDDLE, show(STAR)], [RIDDLE, show(STAR_ABOVE)], [RIDDLE, show(CROSS)], {}),
        (["Draw a riddle."], [RIDDLE, show(STAR)], [RIDDLE, show(STAR)], ["?", show(STAR)], {}),
    ],
    ids=[
        "t2i",
        "description",
        "question",
        "edit",
        "light",
        "subject",
        "video",
        "text",
        "claim",
        "riddle",
        "steps",
    ],
)
def test_a_result_is_judged_by_its_prompt_but_only_for_synthetic_scenes(
    prompt, target, right, wrong, metadata
):
    assert judge(prompt, target, right, **metadata) is True
    assert judge(prompt, target, wrong, **metadata) is False
    assert judge(prompt, target, right, source="holiday/scenes.jpg", **metadata) is None
