"""The check of `--out` that the commands which write a folder share."""

import pytest

from nextscale.infra.errors import UserError
from nextscale.pipelines.cli.arguments.output_file import require_new_folder


@pytest.mark.parametrize("out", ["link", "link/below"])
def test_a_link_is_refused_only_while_it_is_broken(tmp_path, out):
    (tmp_path / "link").symlink_to(tmp_path / "disk")
    with pytest.raises(UserError, match="link: is a broken link"):
        require_new_folder(tmp_path / out)
    (tmp_path / "disk").mkdir()
    require_new_folder(tmp_path / out)
