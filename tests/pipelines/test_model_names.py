"""Names of models that the file system refuses to look up."""

import pytest

import nextscale
from nextscale.infra.errors import UserError


@pytest.mark.parametrize("name", ["a" * 300, "~no-such-user/model"], ids=["too long", "unknown user"])
def test_an_impossible_path_is_a_missing_folder(name):
    with pytest.raises(UserError, match="no such folder"):
        nextscale.load(name)
