"""`continue` in the homes of earlier releases goes on from their weights, or says why it cannot."""

from pathlib import Path

import pytest
from tests.releases.old_homes import OldProject

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.pipelines.workspace.home import resume

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("ray_session")]


@pytest.fixture
def open_release(tmp_path, tmp_path_factory, monkeypatch, capfd):
    return lambda release: OldProject(release, tmp_path, tmp_path_factory, monkeypatch, capfd)


def test_new_photos_are_refused_if_they_would_change_the_tokenizer(open_release):
    old = open_release("0.5.0")
    recipe = resume(str(old.home)).recipe.model_dump()
    Path("images/new.png").write_bytes(make_sample(7, 0, 64).png)
    Path("images/new.txt").write_text("a new scene")
    with pytest.raises(UserError, match="the image tokenizer with it"):
        old("continue", "--stage=pretrain", "--steps=1")
    assert resume(str(old.home)).recipe.model_dump() == recipe


def test_a_stopped_training_is_finished_on_corrected_data(open_release):
    old = open_release("0.5.0")
    old.interrupt_last_training()
    project = nextscale.Project(home=old.home)
    name = next(row["source"] for row in project.catalogue("t2i/captioned").to_pylist() if not row["reason"])
    project.correct([{"record": name, "text": "another caption"}])
    old("continue", "--stage=pretrain")
    assert f"1 record changed: {name}" in old.said
    assert "continuing from step 8" in old.said
    assert "starting over" not in old.said


def test_a_model_of_the_first_release_goes_on(open_release):
    old = open_release("0.1.0")
    old.run("--select=t2i/captioned")  # This release did not record where the home was.
    old("continue", "--steps=1")
    assert "no intact checkpoint after step 8" in old.said
    assert "continuing from step 8" in old.said
