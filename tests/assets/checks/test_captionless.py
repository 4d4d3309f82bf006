"""A source without captions is refused before it is curated, with the setting that writes them."""

import re
import tarfile

import pytest
from PIL import Image

from nextscale.assets.checks.missing_captions import require_captions
from nextscale.infra.errors import UserError
from nextscale.jobs.discovery.discover import discover
from nextscale.jobs.recipe.includes import SHIPPED
from nextscale.pipelines.project import load_recipe

FOLDER = str(SHIPPED / "folder.yaml")
SERVER = "vlm={kind: openai, model: m, base_url: 'http://127.0.0.1:1/v1'}"


@pytest.fixture(params=["folder", "webdataset"])
def check(request, tmp_path):
    folder = tmp_path / "images"
    folder.mkdir()
    for name in "abc":
        Image.new("RGB", (8, 8)).save(folder / f"{name}.png")

    def check(*settings):
        if request.param == "webdataset":
            with tarfile.open(folder / "all.tar", "w") as tar:
                for file in sorted(folder.glob("?.*")):
                    tar.add(file, file.name)
        recipe = load_recipe(FOLDER, [f"sources.t2i={{kind: {request.param}, uri: {folder}}}", *settings])
        discover(recipe, str(tmp_path / "home"))
        require_captions(recipe, str(tmp_path / "home"))

    return check


@pytest.mark.parametrize("settings", [[], ["curation.t2i.captions.by=vlm"], [SERVER]])
def test_the_error_gives_settings_that_end_it(check, settings):
    with pytest.raises(UserError, match="no caption was found for any of 3 images") as caught:
        check(*settings)
    check(*settings, *re.findall(r"--set (\S*[^.\s])", str(caught.value)))


def test_one_caption_is_enough(check, tmp_path):
    (tmp_path / "images/c.txt").write_text("Black.")
    check()
    (tmp_path / "images/c.txt").unlink()
    with pytest.raises(UserError, match="no caption"):
        check()
