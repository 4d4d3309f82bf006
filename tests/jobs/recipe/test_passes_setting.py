"""The recipe key `model.passes`."""

import pytest

from nextscale.infra.errors import UserError
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED
from nextscale.pipelines.workspace.recipes.reading import read_recipe

PHOTOS = str(SHIPPED / "photos.yaml")


def test_passes_are_read_from_an_override():
    assert read_recipe(PHOTOS, ["model.passes=8"]).model.options()["passes"] == 8


@pytest.mark.parametrize("value", ["3", "0", "32", "-4", "many"])
def test_a_number_that_no_grid_divides_into_gets_one_line(value):
    with pytest.raises(UserError, match=r"model\.passes: Input should be 1, 2, 4, 8 or 16"):
        read_recipe(PHOTOS, [f"model.passes={value}"])
