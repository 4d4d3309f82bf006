"""What people can set when they launch a training: how it runs, and nothing that names its output."""

from __future__ import annotations

from pathlib import Path

import pytest
from small_project import small_recipe

from nextscale.assets.execution.at_launch import form, with_given
from nextscale.assets.execution.build import spec_of
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.jobs.train.settings import HOW_IT_RUNS

RECIPE = small_recipe("stages.pretrain_256.workers=3")


@pytest.fixture
def training() -> JobAsset:
    return next(asset for asset in job_assets(RECIPE) if asset.key == "training/pretrain_256")


def test_the_form_has_the_recipes_values_and_says_what_they_mean(training: JobAsset) -> None:
    schema = form(training, RECIPE)
    assert schema is not None
    fields = schema.config_type.fields
    assert fields.keys() == HOW_IT_RUNS - {"cpu_precision", "gpu_precision"}
    stage = RECIPE.stages["pretrain_256"]
    for name, field in fields.items():
        assert field.default_value == getattr(stage, name), name
    assert all(field.description for field in fields.values())


def test_what_is_given_changes_no_name(training: JobAsset, tmp_path: Path) -> None:
    assert training.at_launch is not None
    section, names = training.at_launch
    assert names <= training.thresholds[section]
    place = Place(training, None, str(tmp_path), "f", {})
    spec = spec_of(place, Project(RECIPE, str(tmp_path)))
    changed = with_given(training, spec, {"workers": 1, "min_workers": None})
    assert (spec.settings.stage.workers, changed.settings.stage.workers) == (3, 1)
    assert changed.output == spec.output
    with pytest.raises(UserError, match="workers: Input should be greater than or equal to 1"):
        with_given(training, spec, {"workers": 0})
    with pytest.raises(UserError, match="min_workers is above workers"):
        with_given(training, spec, {"min_workers": 4})
