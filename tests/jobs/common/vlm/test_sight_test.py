"""The test of a captioner: a model that ignores images is stopped, and a slow or foreign one is not."""

import io
from itertools import cycle

import pytest
from PIL import Image
from tests.jobs.common.vlm.server import Stall, VlmServer
from tests.published import SMOLVLM

from nextscale.infra.errors import UserError
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.settings import TransformersModel
from nextscale.jobs.common.vlm.sight_test import require_sight

pytestmark = pytest.mark.integration


def name_colour(seen, names=("red", "green", "blue", "yellow")):
    red, green, blue = Image.open(io.BytesIO(seen.pictures[0])).convert("RGB").getpixel((0, 0))
    return names[3 if min(red, green) > 128 else (red, green, blue).index(max(red, green, blue))]


def run_test(answer, cache=None, **changes):
    with VlmServer(answer) as server:
        model = server.settings(**changes)
        require_sight(open_vlm(model, cache), model, cache)
    return server.requests


@pytest.mark.parametrize(
    "answers",
    [
        ["It is blue."],
        ["A dog on a beach.", "The skyline of a city.", "A bowl of fruit.", "A man on a bicycle."],
        ["I don't see an image.", "There is no image attached to your message."],
        ["这是一张风景照片。"],
    ],
)
def test_a_blind_model_is_stopped_and_passes_once_it_is_repaired(answers, tmp_path):
    turns, cache = cycle(answers), str(tmp_path)
    with pytest.raises(UserError, match=r"does not seem to see images.*vlm\.test_sight=false"):
        run_test(lambda _: next(turns), cache)
    assert run_test(lambda seen: f"It is {name_colour(seen)}.", cache) == 4
    assert run_test(lambda _: next(turns), cache) == 0


def test_a_model_may_answer_in_another_language():
    assert run_test(lambda seen: name_colour(seen, ("红色", "绿色", "蓝色", "黄色"))) == 4


def test_a_model_that_times_out_is_retried_and_not_called_blind():
    assert run_test(lambda _: Stall(), timeout=0.2, attempts=2) == 8


@pytest.mark.chaos
def test_smolvlm_sees_images_and_fails_without_them(published):
    published(SMOLVLM)
    vlm = open_vlm(model := TransformersModel(model=SMOLVLM), None)
    require_sight(vlm, model, None)

    class Blindfolded:
        def ask(self, questions):
            Image.new("RGB", (64, 64), "grey").save(grey := io.BytesIO(), "PNG")
            return vlm.ask(
                type(one)(one.key, one.prompt, one.answer, (grey.getvalue(),)) for one in questions
            )

    with pytest.raises(UserError, match="does not seem to see images"):
        require_sight(Blindfolded(), model, None)
