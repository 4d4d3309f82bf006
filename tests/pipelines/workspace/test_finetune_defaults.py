"""A model's `finetune.json` sets the defaults of the recipe `finetune`."""

import json
import shutil

import pytest

from nextscale.infra.errors import UserError
from nextscale.model.exports.shipped_models import shipped_models
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit


@pytest.fixture
def model(tmp_path):
    return shutil.copytree(shipped_models()["flowers"], tmp_path / "renamed")


def read_recipe(model, *settings):
    return draft_with_fit(
        str(model.parent / "home"), "finetune", [f"model.pretrained={model}", *settings]
    ).recipe


def test_the_settings_follow_the_file_and_not_the_name(model):
    assert read_recipe(model).stages["finetune"].optimizer == "muon"
    (model / "finetune.json").unlink()
    assert read_recipe(model).stages["finetune"].optimizer == "adamw"


def test_the_users_settings_win_and_a_lora_gets_only_the_general_ones(model):
    content = {"always": {"stages.finetune.steps": 7}, "without_lora": {"stages.finetune.warmup_steps": 3}}
    (model / "finetune.json").write_text(json.dumps(content), encoding="utf-8-sig")

    def read_stage(*settings):
        stage = read_recipe(model, *settings).stages["finetune"]
        return stage.steps, stage.readings.min_steps, stage.warmup_steps

    assert read_stage() == (0, 7, 3)
    assert read_stage("stages.finetune.steps=9") == (9, 7, 3)
    assert read_stage("stages.finetune.lora={rank: 2}") == (0, 7, 10)
    (model / "finetune.json").write_text(json.dumps({"always": {"stages.finetune.steps": 9000}}))
    assert read_stage() == (9000, 250, 10)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (
            '{"always": {"curation.t2i.captioner": {"target": "os:getcwd"}}}',
            "may not set 'curation.t2i.captioner'",
        ),
        ('{"without_lora": {"sources.t2i.uri": "elsewhere"}}', "may not set 'sources.t2i.uri'"),
        ('{"always": []}', "cannot be read"),
        ('{"always": {"stages.finetune.steps": "many"}}', "stages.finetune.steps: .* valid integer"),
        ("{", "cannot be read"),
        ('{"format": 2}', "[Uu]pgrade"),
        (" " * 70_000 + "{}", "more than 65,536 bytes"),
    ],
    ids=["code", "path", "type", "value", "syntax", "newer", "size"],
)
def test_a_bad_file_is_refused_by_name(model, content, message):
    (model / "finetune.json").write_text(content)
    with pytest.raises(UserError, match=message) as refusal:
        read_recipe(model)
    assert refusal.value.where == str(model / "finetune.json")
