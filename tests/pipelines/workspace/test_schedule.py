"""The nightly schedule keeps its time when a run gives the home another recipe."""

import pytest
from tests.pipelines.cli.conftest import in_process as in_process
from tests.unfitted import begin

from nextscale.pipelines.workspace.home import resume

pytestmark = pytest.mark.usefixtures("ray_session")

TOKYO = {"cron": "30 4 * * *", "timezone": "Asia/Tokyo"}


@pytest.mark.parametrize(
    ("own", "options", "expected"),
    [
        ("", [], TOKYO),
        ("nightly: {cron: 0 5 * * *}", [], {"cron": "0 5 * * *"}),
        ("", ["--set=nightly={}"], {}),
    ],
)
def test_only_a_new_time_replaces_the_time_of_the_home(tmp_path, in_process, own, options, expected):
    home = begin(str(tmp_path / "home"), "demo", [f"nightly={TOKYO}"]).home
    (tmp_path / "other.yaml").write_text(f"include: demo\nname: other\n{own}\n")
    for _ in range(2):
        done = in_process(
            "run", "--recipe=other.yaml", "--set=sources.t2i.count=8", "--select=t2i/scored", *options
        )
        assert done.returncode == 0, done.stderr
        recipe = resume(home).recipe
        assert (recipe.name, recipe.nightly.model_dump(exclude_defaults=True)) == ("other", expected)
