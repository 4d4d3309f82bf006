"""Which recipes get metrics, from which inputs, and what a missing judge does to a run."""

from pathlib import Path

import pytest
import yaml
from tests.shipped_recipes import ALL_FAMILIES
from tests.unfitted import begin, draft

from nextscale.assets.execution.model_check import check_models_of
from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.pipelines.project import load_recipe
from nextscale.pipelines.workspace.recipes.reading import read_recipe

TINY = str(Path(__file__).parents[2] / "pipelines/cli/tiny.yaml")
OWN = "sources.t2i={uri: ./images}"
KEY = "evaluation/pretrain_256/metrics"


def measured(recipe):
    return {one.key: one for one in job_assets(recipe) if one.job.endswith("metrics_job:run")}


@pytest.mark.parametrize(
    ("settings", "keys"),
    [
        ([], []),
        (["metrics={}"], [KEY]),
        ([OWN], [KEY]),
        ([OWN, "evaluation.stages=[]"], [KEY]),
        ([OWN, "evaluation.stages=[alignment]"], ["evaluation/alignment/metrics"]),
        ([OWN, "metrics.stages=[pretrain_256, alignment]"], ["evaluation/alignment/metrics", KEY]),
        ([OWN, "metrics=null"], []),
        ([OWN, "format=1"], []),
        ([OWN, "benchmarks.metrics={kind: scenes}"], []),
    ],
)
def test_every_recipe_with_real_images_gets_them(settings, keys):
    assert list(measured(load_recipe(TINY, settings))) == keys


def test_the_demo_needs_no_judge_and_a_wrong_stage_is_refused():
    assert not measured(read_recipe(ALL_FAMILIES))
    with pytest.raises(UserError, match="metrics names stage 'sft'"):
        load_recipe(TINY, ["metrics.stages=[sft]"])


def test_they_read_the_packs_that_the_model_saw_and_the_own_prompts():
    own = measured(load_recipe(TINY, [OWN, "evaluation.prompts=[a bear]"]))[KEY].inputs
    assert {"packs/alignment", "packs/pretrain_256", "evaluation/pretrain_256/fixed_prompts"} <= set(own)
    apart = measured(load_recipe(TINY, [OWN, "stages.pretrain_256.start_from=./other"]))[KEY].inputs
    assert [key for key in apart if key.startswith(("packs/", "evaluation/"))] == ["packs/pretrain_256"]


@pytest.mark.integration
def test_a_home_that_ran_without_them_gets_them_only_by_asking(tmp_path):
    home = str(tmp_path)
    values = load_recipe(TINY, [OWN]).model_dump(mode="json", exclude={"metrics", "format"})
    (tmp_path / "recipes").mkdir()
    (tmp_path / "recipes/current.yaml").write_text(yaml.safe_dump(values))
    assert not measured(draft(home, TINY, [OWN]).recipe)
    assert measured(begin(home, None, ["metrics.samples=50"]).recipe)
    assert measured(draft(str(tmp_path / "new"), TINY, [OWN]).recipe)


@pytest.mark.usefixtures("hub")
def test_missing_judges_are_warned_of_and_stop_nothing(tmp_path):
    project = draft(str(tmp_path), TINY, [OWN, "metrics.text_encoder=./nowhere"]).project()
    first, second = check_models_of(project, list(measured(project.recipe).values()), runs=True)
    assert "metrics.encoder: facebook/dinov2-small is neither" in first
    assert "metrics.text_encoder: ./nowhere" in second


def test_a_reinforcement_of_a_model_from_elsewhere_has_none():
    demo, settings = ALL_FAMILIES, ["metrics={}", "evaluation.stages=[]"]
    assert list(measured(read_recipe(demo, settings))) == ["evaluation/rl/metrics"]
    assert not measured(read_recipe(demo, [*settings, "reinforcement.start_from=builtin/transformer"]))
