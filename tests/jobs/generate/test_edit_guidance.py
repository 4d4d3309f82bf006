"""A model's default for `edit_guidance` hides no option of the user."""

from dataclasses import replace

import pytest
from PIL import Image

import nextscale
from nextscale.infra.errors import UserError
from nextscale.model.exports.resolve import require_export

EDIT = [[Image.new("RGB", (64, 64), "white"), "Make the background black."]]


@pytest.fixture(scope="module")
def model():
    trained = require_export("scenes").trained
    sampling = trained.sampling.model_copy(update={"guidance": 2.0, "edit_guidance": 1.0})
    return nextscale.Model(replace(trained, sampling=sampling), "cpu")


@pytest.mark.parametrize(
    ("options", "weight"), [({}, 1), ({"guidance": 3}, 3), ({"guidance": 3, "edit_guidance": 1.5}, 1.5)]
)
def test_requested_guidance_applies_to_an_edit(model, options, weight):
    assert model.prepare(EDIT, **options).sampling.branch_weights(1, 6, True)["everything"] == weight


def test_a_negative_prompt_is_refused_for_an_unguided_edit(model):
    model.prepare(EDIT, negative_prompt="red", guidance=2)
    with pytest.raises(UserError, match="no effect without guidance"):
        model.prepare(EDIT, negative_prompt="red")
