"""A new home stores only the views and packs that its stages read."""

import pytest

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.jobs.train.readings import describe_cap
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit


@pytest.fixture
def fit(tmp_path):
    def load(count, *more, recipe="unified-scratch", gpus=8):
        settings = [f"sources.t2i.uri={tmp_path}", f"expected.t2i.count={count}", *more]
        return draft_with_fit(str(tmp_path / "home"), recipe, settings, has_gpu=bool(gpus), gpus=gpus)

    return load


def list_limits(recipe):
    return [stage.packing.max_packs for stage in recipe.stages.values()]


def find_same_as(recipe):
    return [one.settings(recipe, None).same_as for one in job_assets(recipe) if one.group == "packing"]


def test_two_million_photos_get_five_views_and_a_few_keep_all(fit):
    many, few = fit(2e6), fit(2e4)
    assert (many.recipe.tokens.views.count, list_limits(many.recipe)) == (5, [200_000, 800_000])
    assert few.recipe.tokens.views.count == 18
    assert fit(1e8).recipe.tokens.views.count == 2


def test_the_values_follow_the_users_settings_but_not_a_short_trial(fit):
    longer = fit(
        2e6, "stages.pretrain_large.readings.max_steps=200000", "stages.pretrain_small.steps=5"
    ).recipe
    assert (longer.tokens.views.count, list_limits(longer)) == (10, [200_000, 1_600_000])
    unlimited = fit(
        2e6, "stages.pretrain_large.readings.max_steps=null", "stages.pretrain_small.epochs=1"
    ).recipe
    assert (unlimited.tokens.views.count, list_limits(unlimited)) == (18, [None, None])
    assert fit(2e6, "tokens.views=null").recipe.tokens.views is None
    assert fit(2e6, "tokens.views.count=7").recipe.tokens.views.count == 7


TWO_STAGES = "stages.pretrain_small.warmup_steps=5"


def test_the_base_continues_in_one_stage_with_the_steps_of_both(fit):
    recipe = fit(300, recipe="unified-continue", gpus=0).recipe
    assert (list(recipe.stages), list_limits(recipe)) == (["pretrain_large"], [460])


def test_stages_with_equal_packs_share_them_and_have_room_for_both(fit):
    recipe = fit(300, TWO_STAGES, recipe="unified-continue", gpus=0).recipe
    assert (list_limits(recipe), find_same_as(recipe)) == ([460, 460], [None, "packs/pretrain_small"])
    for change in ("dialogue=true", "packing.fill=0.9", "packing.compact=false", "mixture.t2i=0.1"):
        other = fit(
            300, TWO_STAGES, f"stages.pretrain_large.{change}", recipe="unified-continue", gpus=0
        ).recipe
        assert (list_limits(other), find_same_as(other)) == ([60, 400], [None, None])


def test_a_longer_stage_gets_more_packs_and_leaves_the_earlier_stage_alone(fit, tmp_path):
    def change(*settings, **options):
        workspace = draft_with_fit(str(tmp_path / "home"), None, settings, **options)
        workspace.keep_recipe()
        return workspace.recipe.tokens.views.count, list_limits(workspace.recipe)

    fit(
        2e6, "stages.pretrain_small.readings.max_steps=400", "stages.pretrain_large.readings.max_steps=400"
    ).keep_recipe()
    assert change("stages.pretrain_large.readings.max_steps=300") == (2, [3200, 3200])
    assert change("stages.pretrain_large.steps=5000", "stages.pretrain_large.packs_per_step=16") == (
        2,
        [3200, 3200],
    )
    assert change(unset=["stages.pretrain_large.steps", "stages.pretrain_large.packs_per_step"]) == (
        2,
        [3200, 3200],
    )
    assert change(unset=["stages.pretrain_large.readings.max_steps"]) == (2, [3200, 800_000])
    assert change(unset=["stages.pretrain_small.readings.max_steps"]) == (5, [200_000, 800_000])
    assert change("stages.pretrain_large.readings.max_steps=null") == (5, [200_000, None])


def test_returning_to_the_first_length_keeps_the_shared_packs(fit, tmp_path):
    fit(300, TWO_STAGES, recipe="unified-continue", gpus=0).keep_recipe()
    for steps in (20, 100, 200):
        setting = f"stages.pretrain_large.readings.max_steps={steps}"
        (workspace := draft_with_fit(str(tmp_path / "home"), None, [setting])).keep_recipe()
        assert list_limits(workspace.recipe) == [460, 460]


@pytest.mark.parametrize(
    ("length", "capped", "expected"),
    [
        ("steps=200", 0.5, (0, 1)),
        ("steps=50", 0.5, (1, 0)),
        ("epochs=1", 0.5, (0, 1)),
        ("steps=200", 0, (0, 0)),
    ],
)
def test_a_training_says_what_its_limit_leaves_out_and_warns_if_it_outgrows_it(fit, length, capped, expected):
    stage = fit(300, f"stages.pretrain_large.{length}", gpus=0).recipe.stages["pretrain_large"]
    metadata = {"packs": 100, "tokens": 1} | ({"capped": capped} if capped else {})
    assert tuple(map(len, describe_cap("x", stage, metadata))) == expected


def test_the_placeholder_is_refused_for_other_keys(fit):
    with pytest.raises(UserError, match=r"\$readings is only for"):
        fit(300, "fit.rules.own.values={seed: $readings}")
