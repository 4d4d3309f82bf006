"""The recipe `finetune` inherits the settings that it leaves open from the model that it fine-tunes."""

import json
import shutil

import pytest
from tests.unfitted import begin, draft

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.folders import find_weights
from nextscale.pipelines.cli.plan import plan
from nextscale.pipelines.cli.run import run
from nextscale.pipelines.workspace.home import resume

BUILTIN = find_weights("builtin/")
OWN = read_exported(str(BUILTIN))


@pytest.fixture
def home(tmp_path):
    return str(tmp_path / "home")


@pytest.fixture
def other(tmp_path):
    """An export that differs from the built-in one in everything that a recipe takes from it."""
    folder = shutil.copytree(BUILTIN, tmp_path / "other")
    changes = {
        "generate.json": {"level": "small", "words": None, "sampling": {"guidance": 7}},
        "transformer/config.json": {"dialogue": False, "input_features": "residual"},
    }
    for name, changed in changes.items():
        (folder / name).write_text(json.dumps(json.loads((folder / name).read_text()) | changed))
    return folder


def taken(recipe):
    stage, has_replay = recipe.stages["finetune"], "t2i/replay" in {one.key for one in job_assets(recipe)}
    guidance = recipe.evaluation.sampling.guidance
    return stage.level, stage.dialogue, recipe.model.input_features, guidance, has_replay


def test_the_model_completes_the_recipe(home):
    recipe = draft(home, "finetune").recipe
    assert taken(recipe) == ("demo", True, "accumulated", OWN.sampling.guidance, True)
    assert (recipe.levels, recipe.evaluation.sampling) == (OWN.levels, OWN.sampling)
    assert [one.key for one in job_assets(recipe) if one.is_training] == ["training/finetune"]


def test_what_the_recipe_says_holds(home):
    settings = ["stages.finetune.dialogue=false", "evaluation.sampling.guidance=4", "replay.share=0"]
    recipe = draft(home, "finetune", settings).recipe
    assert taken(recipe) == ("demo", False, "accumulated", 4, False)
    assert recipe.evaluation.sampling.temperature == OWN.sampling.temperature


def test_a_folder_and_its_name_on_the_hub_give_the_same(home, other, hub):
    hub.push("we/other", other)
    for name in (other, "we/other"):
        recipe = draft(home, "finetune", [f"model.pretrained={name}"]).recipe
        assert taken(recipe) == ("small", False, "residual", 7, False)
        assert recipe.tokenizer.pretrained == recipe.model.text_tokenizer == str(name)
    assert not any(path.endswith(".safetensors") for path in hub.requests)


def test_another_model_replaces_what_a_home_took_from_the_first(home, other):
    begin(home, "finetune", ["stages.finetune.steps=7"])
    changed = draft(home, None, [f"model.pretrained={other}"]).recipe
    assert changed == draft(home, "finetune", ["stages.finetune.steps=7", f"model.pretrained={other}"]).recipe


def test_so_it_does_after_a_model_on_the_hub(home, other, hub, monkeypatch):
    monkeypatch.setattr(
        "huggingface_hub.constants.HF_HUB_ETAG_TIMEOUT", 1_500_000_000
    )  # It must not overflow.
    hub.push("we/other", other)
    begin(home, "finetune", ["model.pretrained=we/other"])
    assert taken(draft(home, None, ["model.pretrained=builtin"]).recipe) == taken(
        draft(home, "finetune").recipe
    )


@pytest.mark.usefixtures("ray_session")
def test_settings_come_from_the_commit_that_the_home_uses(home, other, hub, tmp_path):
    settings = ["model.pretrained=we/model", "sources.t2i={kind: scenes, count: 2}"]
    hub.push("we/model", other)
    run("finetune", settings, "tokenizer/joint", home)
    hub.push("we/model", BUILTIN)
    assert taken(draft(home, "finetune", settings).recipe)[0] == "small"
    assert taken(draft(str(tmp_path / "new"), "finetune", settings).recipe)[0] == "demo"


def test_replay_is_extracted_for_a_stage_without_other_text_to_image_data(home):
    edits = [
        "sources.edit={kind: scene_edits, count: 4}",
        "curation.edit={}",
        "stages.finetune.mixture={edit: 1}",
    ]
    assets = {one.key: one for one in job_assets(draft(home, "finetune", edits).recipe)}
    assert assets["packs/finetune"].levels_read["tokens/replay"] == ("demo",)


@pytest.mark.integration
def test_a_model_without_known_prompts_warns_that_nothing_is_replayed(home, other):
    (other / "transformer/config.json").write_bytes((BUILTIN / "transformer/config.json").read_bytes())
    settings = [f"model.pretrained={other}", "sources.t2i.uri=./nowhere"]
    with (
        pytest.warns(Warning, match="replay.prompts: no prompts are set"),
        pytest.raises(UserError, match="nowhere"),
    ):
        plan("finetune", settings, home)


def test_a_home_opens_without_its_model(home, other):
    begun = begin(home, "finetune", [f"model.pretrained={other}"])
    (other / "generate.json").write_text("{")
    assert resume(home) == begun
    with pytest.raises(UserError, match=r"model\.pretrained: .* is incomplete or damaged"):
        draft(home, "finetune", [f"model.pretrained={other}"])
    shutil.rmtree(other)
    assert resume(home) == begun


@pytest.mark.parametrize(
    ("name", "told"),
    [("we/llama", "use --recipe folder"), ("we/none", "neither a path nor"), ("./x", "no such")],
)
def test_a_model_that_is_not_ours(home, hub, name, told):
    hub.push("we/llama", {"config.json": b"{}"})
    with pytest.raises(UserError, match=f"^model.pretrained: .*{told}"):
        draft(home, "finetune", [f"model.pretrained={name}"])
