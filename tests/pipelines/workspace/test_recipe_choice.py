"""The recipe `unified` chooses one of two recipes by the data and the settings, and a home keeps it."""

import json
import re

import pytest
from tests.unfitted import begin

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.pipelines.workspace.recipes.drafting import SHIPPED, adopt_recipe
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.reading import read_recipe
from nextscale.pipelines.workspace.recipes.variants import apply_changes

BASE, LARGE = "unified-base", "expected.t2i.count=20000"


@pytest.fixture
def draft(tmp_path):
    def load(*settings, recipe="unified", has_gpu=True, **options):
        sources = [f"sources.t2i.uri={tmp_path}", "expected.t2i.count=200"] if recipe else []
        options = {"has_gpu": has_gpu, "gpus": 1} | options
        return draft_with_fit(str(tmp_path / "home"), recipe, [*sources, *settings], **options)

    return load


@pytest.mark.parametrize(
    ("settings", "options", "model", "reason"),
    [
        ([], {}, BASE, "about 200 records are too few"),
        ([LARGE], {}, 512, "about 20,000 records are enough.*--set model.pretrained=unified-base"),
        (["expected.t2i.count=2e6"], {}, 1024, "2,000,000 records are enough"),
        (["sources.edit.uri=edits", "expected.edit.count=9900"], {}, 512, "10,100 records are enough"),
        ([LARGE], {"has_gpu": False}, BASE, "one machine without a GPU"),
        ([LARGE, f"model.pretrained={BASE}"], {}, BASE, "you set model.pretrained"),
        (["model.pretrained=null"], {}, 128, "you changed model.pretrained"),
        ([], {"asked": "256"}, 128, "you asked for --fit 256"),
        ([], {"asked": "off"}, 128, "you asked for --fit off"),
    ],
)
def test_the_data_decides_and_the_run_says_why(draft, settings, options, model, reason):
    workspace = draft(*settings, **options)
    own = workspace.recipe.model
    assert (own.pretrained or own.sizes.hidden) == model
    start = f"continues {BASE}" if model == BASE else "trained from scratch"
    assert re.match(f"model: {start}, since .*{reason}", workspace.fit_note)
    assert not re.search("unified-(continue|scratch)", workspace.fit_note)


def test_a_home_keeps_its_decision_when_its_data_grows_until_it_is_fitted_again(draft):
    draft().keep_recipe()
    assert draft(LARGE).recipe.model.pretrained == draft(LARGE, recipe=None).recipe.model.pretrained == BASE
    assert draft(LARGE, recipe=None, asked="auto").recipe.model.pretrained is None


def test_a_later_setting_changes_the_recipe_and_taking_it_back_returns(draft, tmp_path):
    (first := draft()).keep_recipe()
    (later := draft("tokenizer.sizes.codebook_size=64", recipe=None, explains=True)).keep_recipe()
    assert later.recipe == draft("tokenizer.sizes.codebook_size=64").recipe
    assert (later.recipe.model.pretrained, later.recipe.stages["pretrain_small"].level) == (None, "small")
    assert not any(note.startswith("derived") for note in later.notes)
    assert draft(recipe=None, unset=["tokenizer.sizes.codebook_size"]).recipe == first.recipe
    adopt_recipe(str(tmp_path / "home"), first.recipe, "a test")
    assert draft("seed=0", recipe=None).recipe == first.recipe
    adopt_recipe(str(tmp_path / "home"), later.recipe, "a test")
    assert draft("seed=0", recipe=None).recipe == later.recipe
    assert len(json.loads((tmp_path / "home/recipes/layers.json").read_text())["current"]["settings"]) < 6


def test_without_a_fit_the_name_means_the_recipe_that_trains_from_scratch(draft, tmp_path):
    source = [f"sources.t2i.uri={tmp_path}"]
    assert read_recipe(str(SHIPPED / "unified.yaml"), source).model.pretrained is None
    assert begin(str(tmp_path / "home"), "unified", source).recipe.model.pretrained is None
    assert draft().recipe.model.pretrained is None


@pytest.mark.parametrize(
    ("old", "new", "message"),
    [
        ("name: unified", "seed: 3", "cannot set seed.*edit a copy of unified-continue.yaml"),
        ("base: unified-continue", "base: ../recipes/demo", "no recipe '../recipes/demo' is shipped"),
    ],
)
def test_a_copy_of_the_file_runs_but_refuses_what_it_would_ignore(draft, tmp_path, old, new, message):
    (copy := tmp_path / "mine.yaml").write_text(text := (SHIPPED / "unified.yaml").read_text())
    assert draft(recipe=str(copy)).recipe == draft().recipe
    copy.write_text(text.replace(old, new))
    with pytest.raises(UserError, match=message):
        draft(recipe=str(copy))


def test_both_recipes_have_the_same_assets_but_for_the_first_stage(draft):
    recipes = (draft(recipe=f"unified-{one}").recipe for one in ("continue", "scratch"))
    first, second = ({asset.key for asset in job_assets(recipe)} for recipe in recipes)
    assert first == {key for key in second if not key.endswith("/pretrain_small")}


@pytest.mark.parametrize(
    ("settings", "is_limited"),
    [
        ([], True),
        (["mixture.understanding=0"], True),
        (["steps=700"], True),
        (["mixture.t2i=0.1"], False),
        (["mixture={t2i: 1, understanding: 1}"], False),
        (["mixture.t2i=0.1", "readings.rebalance=true"], True),
    ],
)
def test_a_chosen_mixture_wins_over_the_limit(draft, settings, is_limited):
    recipe = draft(
        "sources.edit.uri=edits",
        "stages.pretrain_small.steps=5",
        *(f"stages.pretrain_large.{one}" for one in settings),
    ).recipe
    limits = {
        one.key: one.settings(recipe, None).rebalancing.max_oversampling
        for one in job_assets(recipe)
        if one.key.startswith("packs/")
    }
    assert limits["packs/pretrain_small"] == {"t2i": 3, "understanding": 3, "edit": 1}
    assert (limits["packs/pretrain_large"] is not None) == is_limited


def test_the_mixture_of_a_variant_or_of_the_launch_form_wins_too(draft, tmp_path):
    changes = {"stages.pretrain_large.mixture": {"t2i": 1, "understanding": 1}}
    changed = apply_changes(
        draft("stages.pretrain_small.steps=5").recipe,
        changes,
        str(tmp_path / "a.yaml"),
        str(tmp_path / "home"),
    )
    assert [stage.readings.rebalance for stage in changed.stages.values()] == [True, False]


@pytest.mark.parametrize("more", [[], ["stages.pretrain_large.steps=50"]])
def test_a_length_that_steps_hides_gets_a_warning(draft, more):
    notes = draft(*more, "stages.pretrain_large.readings.mean=6", explains=True).notes
    assert any("because stages.pretrain_large.steps is set" in note for note in notes) == bool(more)
