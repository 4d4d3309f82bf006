"""The recipe `finetune` is fitted to its model and its sources."""

import shlex

import pytest
from tests.releases.old_homes import remove_layers
from tests.unfitted import begin

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.pipelines.api.announcements import describe_unused_sources
from nextscale.pipelines.datasets.export import export
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.fit_finetune import has_placeholder
from nextscale.pipelines.workspace.recipes.variants import differences

S = "stages.finetune."


def begin_before_layers(home, *settings):
    """Store `finetune` as a release did that had neither layers nor a fit for it."""
    earlier = ["inference.reduced_decoding=null", "stages.finetune.readings=null"]
    earlier.append("curation.check_texts=false")
    recipe = begin(str(home), "finetune", [*earlier, "stages.finetune.steps=250", *settings]).recipe
    remove_layers(home)
    return recipe


@pytest.mark.parametrize(
    "changes",
    [
        ["lora"],
        ["flowers", "lora"],
        ["flowers", "builtin"],
        ["emoji", "flowers", "scenes"],
        ["lora", "flowers", "no lora"],
        ["edits", "flowers"],
    ],
)
def test_settings_that_were_changed_one_by_one_give_the_recipe_of_all_at_once(tmp_path, changes):
    meant = {"lora": S + "lora={rank: 4}", "no lora": S + "lora=null", "edits": "sources.edit.uri=pairs"}
    own, settings = (
        ["sources.t2i.uri=mine", S + "steps=7"],
        [meant.get(one, f"model.pretrained={one}") for one in changes],
    )
    draft_with_fit(str(tmp_path / "home"), "finetune", own).keep_recipe()
    for setting in settings:
        (last := draft_with_fit(str(tmp_path / "home"), None, [setting])).keep_recipe()
    assert (
        differences(last.recipe, draft_with_fit(str(tmp_path / "new"), "finetune", own + settings).recipe)
        == {}
    )


def test_a_home_that_cropped_goes_on_cropping(tmp_path):
    before = begin_before_layers(tmp_path)
    assert (
        draft_with_fit(str(tmp_path), "finetune").recipe
        == before
        != draft_with_fit(str(tmp_path / "new"), "finetune").recipe
    )


def test_only_a_model_that_says_which_prompts_it_knows_is_replayed(tmp_path):
    def prompts(model):
        return draft_with_fit(str(tmp_path), "finetune", [f"model.pretrained={model}"]).recipe.replay.prompts

    assert (prompts("builtin"), prompts("scenes"), prompts("emoji")) == ("scenes", "scenes", None)


def test_the_last_length_that_is_set_counts(tmp_path):
    stage = draft_with_fit(
        str(tmp_path), "finetune", ["model.pretrained=flowers", S + "epochs=2"]
    ).recipe.stages["finetune"]
    assert (stage.steps, stage.epochs) == (0, 2)


def test_a_source_that_no_stage_reads_is_named_with_settings_that_work(tmp_path):
    edits = "sources.edit={kind: scene_edits, count: 4}"
    (line,) = describe_unused_sources(begin(str(tmp_path), "finetune", [edits]).recipe)
    recipe = draft_with_fit(str(tmp_path), None, shlex.split(line.partition("add: ")[2])[1::2]).recipe
    assert not list(describe_unused_sources(recipe))
    assert "tokens/edit" in {one.key for one in job_assets(recipe)}


ALONE = {
    "edit": "{kind: table, uri: a, columns: {before: a, after: b, instruction: c}}",
    "subject": "{uri: a}",
    "understanding": "{kind: table, uri: a, columns: {turns: a}}",
    "video": "{uri: a}",
}


@pytest.mark.parametrize("family", ALONE)
@pytest.mark.parametrize("more", [[], ["sources.t2i=null"]])
def test_a_family_is_trained_on_without_captioned_images(tmp_path, monkeypatch, family, more):
    monkeypatch.chdir(tmp_path)
    own = [*more, f"sources.{family}={ALONE[family]}", "model.pretrained=scenes"]
    (first := draft_with_fit("home", "finetune", own)).keep_recipe()
    assert first.recipe.stages["finetune"].mixture == {family: 1}
    assert has_placeholder(first.recipe)
    assert [one.key for one in job_assets(first.recipe) if one.is_training] == ["training/finetune"]
    assert draft_with_fit("home", "finetune", own).recipe == first.recipe
    with pytest.raises(UserError, match="no captioned images"):
        export(first, tmp_path / "out", "t2i", "parquet", print, None)


def test_a_second_family_joins_the_mixture_and_the_placeholder_does_not(tmp_path):
    draft_with_fit(str(tmp_path), "finetune", ["sources.t2i=null", "sources.video.uri=a"]).keep_recipe()
    recipe = draft_with_fit(str(tmp_path), None, ["sources.edit.uri=b"]).recipe
    assert recipe.stages["finetune"].mixture == {"video": 1, "edit": 1}


@pytest.mark.parametrize("images", [[], ["sources.t2i.uri=mine"]])
def test_a_home_that_curated_videos_with_the_defaults_keeps_them(tmp_path, monkeypatch, images):
    monkeypatch.chdir(tmp_path)
    own = [*images, "sources.video.uri=a"]
    before = begin_before_layers(tmp_path / "home", *own)
    assert draft_with_fit("home", "finetune", own).recipe == before
    assert not has_placeholder(before)


@pytest.mark.parametrize(("roles", "expected"), [("", "auto"), (", subject: item", -1)])
def test_pairs_whose_subject_is_stated_need_not_look_alike(tmp_path, roles, expected):
    own = ["sources.t2i=null", f"sources.subject={{kind: table, uri: a, columns: {{image: a{roles}}}}}"]
    assert draft_with_fit(str(tmp_path), "finetune", own).recipe.curation.subject.min_similarity == expected
