"""A dataset export says how many of its captions are only a folder's name."""

import shutil

import numpy as np
import pytest
from tests.jobs.curate.t2i.clean import texture

import nextscale

CAPTIONS = {
    "roses/1": None,
    "roses/2": None,
    "roses/3": "a red rose in a photo of roses",
    "maine_coon/1": None,
    "loose": None,
}


@pytest.fixture(scope="module")
def home(ray_session, tmp_path_factory):
    root = tmp_path_factory.mktemp("captions")
    for number, (name, caption) in enumerate(CAPTIONS.items()):
        (path := root / f"photos/{name}.png").parent.mkdir(parents=True, exist_ok=True)
        texture(np.random.default_rng(number), 128, 128).save(path)
        if caption:
            path.with_suffix(".txt").write_text(caption)
    settings = {
        "sources.t2i.uri": str(root / "photos"),
        "curation.t2i.captions": {"fallback": "{folder} photo", "template": "{caption}, by me"},
    }
    nextscale.Project("finetune", root / "home", settings).build("t2i/captioned")
    return root / "home"


@pytest.fixture
def export(tmp_path, capsys):
    """Export a home's images, and return the last line of the output and the data card."""

    def export(home, **options):
        nextscale.Project(home=home).export_dataset(tmp_path / "out", **options)
        return capsys.readouterr().err.splitlines()[-1], (tmp_path / "out/README.md").read_text()

    return export


@pytest.mark.parametrize("form", ["imagefolder", "webdataset", "parquet"])
def test_the_last_line_and_the_card_count_folder_names_and_placeholders(home, export, form):
    for text in export(home, format=form):
        assert "5 captioned images" in text
        assert "3 captions are only a folder's name" in text
        assert "1 caption is only a placeholder" in text


def test_an_export_of_real_captions_counts_none(home, export):
    for text in export(home, records=["roses/3.png"]):
        assert "1 captioned image" in text
        assert " only a " not in text


def test_a_corrected_caption_is_not_counted(home, export, tmp_path):
    copy = shutil.copytree(home, tmp_path / "home", symlinks=True)
    project = nextscale.Project(home=copy)
    project.correct([{"record": "roses/1.png", "caption": "a white rose"}])
    project.build("t2i/corrected")
    assert "2 captions are only a folder's name" in export(copy)[0]
