"""`model.pretrained` brings its text tokenizer; what does not fit is refused before anything trains."""

import json
import shutil

import pytest
import torch
from safetensors.torch import load_file, save_file
from tests.unfitted import begin, draft
from transformers import LlamaConfig, LlamaForCausalLM, PreTrainedTokenizerFast

from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.load import (
    load_tokenizer,
    load_transformer,
    new_transformer,
    transformer_config,
)
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.plan.preflight.transformer import check_transformer
from nextscale.model.exports.folders import find_weights
from nextscale.model.exports.text_loading import load_text
from nextscale.model.text import BUILTIN_FILE, END_TOKEN
from nextscale.model.tokenizer import TokenizerConfig
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.recipes.reading import read_recipe

RECIPE = """
name: mine
sources: {t2i: {kind: scenes, count: 8}}
levels: {small: {schedule: [1, 2, 3, 4], cell: 8}}
tokenizer: {pretrained: builtin}
model: {preset: tiny, text_tokenizer: builtin}
stages: {first: {level: small, steps: 1, learning_rate: 0.001, packing: {max_tokens: 256}}}
"""


@pytest.fixture
def recipe(tmp_path):
    (tmp_path / "recipe.yaml").write_text(RECIPE)
    return str(tmp_path / "recipe.yaml")


def save_tokenizer(folder, swapped=False, added=(), **options):
    """The builtin tokenizer in transformers' files; `swapped` exchanges the ids of two words."""
    values = json.loads(BUILTIN_FILE.read_text())
    if swapped:
        ids = values["model"]["vocab"]
        ids["a"], ids["b"] = ids["b"], ids["a"]
    folder.mkdir(exist_ok=True)
    (folder / "tokenizer.json").write_text(json.dumps(values))
    made = PreTrainedTokenizerFast(
        tokenizer_file=str(folder / "tokenizer.json"), eos_token=END_TOKEN, **options
    )
    made.add_tokens(list(added), special_tokens=True)
    made.save_pretrained(folder)
    return folder


def save_llama(folder, rows=1032):
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    LlamaForCausalLM(LlamaConfig(vocab_size=rows, **sizes)).save_pretrained(folder)
    return folder


@pytest.fixture
def llama(tmp_path):
    return save_tokenizer(save_llama(tmp_path / "llama"), swapped=True)


def check(recipe, pretrained, *settings):
    check_transformer(read_recipe(recipe, [f"model.pretrained={pretrained}", *settings]))


@pytest.mark.integration
def test_setting_the_model_alone_replaces_the_preset_and_its_tokenizer(recipe, llama, tmp_path):
    home = str(tmp_path / "home")
    begin(home, recipe)
    assert begin(home, None, [f"model.pretrained={llama}"]).recipe.model == Model(pretrained=str(llama))
    assert resume(home).recipe.model == Model(pretrained=str(llama))
    assert draft(home, None, ["model.pretrained=a/b"]).recipe.model == Model(pretrained="a/b")


def test_settings_that_were_chosen_are_not_replaced(recipe, tmp_path):
    typed = read_recipe(recipe, ["model.text_tokenizer=builtin", "model.pretrained=a/b"])
    assert typed.model.text_tokenizer == "builtin"
    with pytest.raises(UserError, match="mutually exclusive"):
        read_recipe(recipe, ["model.preset=tiny", "model.pretrained=a/b"])
    assert read_recipe(recipe, ["model.pretrained=null"]).model == Model(preset="tiny")
    (tmp_path / "recipe.yaml").write_text(RECIPE.replace("text_tokenizer: builtin", "text_tokenizer: c/d"))
    assert read_recipe(recipe, ["model.pretrained=a/b"]).model.text_tokenizer == "c/d"


def test_a_tokenizer_with_other_ids_is_refused_but_its_home_opens(recipe, llama, tmp_path):
    check(recipe, llama)
    begin(str(tmp_path / "home"), recipe, [f"model.pretrained={llama}", "model.text_tokenizer=builtin"])
    stored = resume(str(tmp_path / "home")).recipe
    with pytest.raises(
        UserError, match=r"^model\.text_tokenizer: 'builtin' has different token ids .*--set model\.text"
    ):
        check_transformer(stored)
    # Generating from one of its checkpoints needs the model that it started from.
    assert new_transformer(stored.model, load_tokenizer("builtin/joint")).config.text_vocabulary == 1032


@pytest.mark.integration
def test_a_sibling_with_more_special_tokens_fits_if_they_have_rows(recipe, llama, tmp_path):
    sibling = save_tokenizer(tmp_path / "instruct", swapped=True, added=["<turn>"])
    check(recipe, llama, f"model.text_tokenizer={sibling}")
    save_tokenizer(sibling, swapped=True, added=[f"<{n}>" for n in range(7)])
    with pytest.raises(UserError, match=r"^model\.text_tokenizer: .* has different token ids"):
        check(recipe, llama, f"model.text_tokenizer={sibling}")


def test_weights_without_a_tokenizer_need_one_of_their_size(recipe, tmp_path):
    bare = save_llama(tmp_path / "bare")
    with pytest.raises(UserError, match=r"^model\.text_tokenizer: cannot load the text tokenizer"):
        check(recipe, bare)
    check(recipe, bare, "model.text_tokenizer=builtin")
    with pytest.raises(UserError, match="has different token ids"):
        check(recipe, save_llama(bare, rows=2000), "model.text_tokenizer=builtin")


def test_the_check_needs_no_weights(recipe, llama):
    (llama / "model.safetensors").unlink()
    index = {"weight_map": {"lm_head.weight": "model-00001-of-00002.safetensors"}}
    (llama / "model.safetensors.index.json").write_text(json.dumps(index))
    check(recipe, llama)
    with pytest.raises(UserError, match="has different token ids"):
        check(recipe, llama, "model.text_tokenizer=builtin")


def test_what_cannot_train_is_one_line(recipe, llama):
    with pytest.raises(UserError, match="has no chat format"):
        check(recipe, llama, "stages.first.dialogue=true")
    weights = load_file(llama / "model.safetensors")
    save_file({"score.weight": weights.pop("lm_head.weight"), **weights}, llama / "model.safetensors")
    with pytest.raises(UserError, match=r"^model\.pretrained: .* lm_head\.weight: absent in the file"):
        check(recipe, llama)
    (llama / "config.json").write_text('{"model_type": "gpt2"}')
    with pytest.raises(
        UserError, match=r"^model\.pretrained: .* of type gpt2; supported are llama"
    ) as caught:
        check(recipe, llama)
    assert "\n" not in str(caught.value)


def test_one_of_our_models_brings_its_sizes_and_weights(recipe):
    check(recipe, "builtin")
    model, tokenizer = Model(pretrained="builtin"), load_tokenizer("builtin/joint")
    found, expected = new_transformer(model, tokenizer), load_transformer("builtin/transformer")
    torch.testing.assert_close(found.state_dict(), expected.state_dict(), rtol=0, atol=0)
    layout = {"context_mode": expected.config.context_mode, "read_again": expected.config.read_again}
    text = load_text(model.text_tokenizer)
    assert transformer_config(model.model_copy(update=layout), text, tokenizer.config) == expected.config


def test_a_part_of_the_builtin_model_is_not_looked_for_on_the_hub():
    with pytest.raises(UserError, match="builtin/transformer is only a part of a model"):
        transformer_config(
            Model(pretrained="builtin/transformer"), load_text("builtin"), TokenizerConfig.preset("tiny")
        )


def test_an_export_brings_its_text_tokenizer(recipe, tmp_path):
    export = tmp_path / "export"
    shutil.copytree(find_weights("builtin/transformer"), export / "transformer")
    settings = json.loads(find_weights("builtin/generate.json").read_text())
    (export / "generate.json").write_text(json.dumps(settings))
    check(recipe, export, "model.text_tokenizer=builtin")
    (export / "generate.json").write_text(json.dumps(settings | {"text_tokenizer": "text"}))
    save_tokenizer(export / "text", swapped=True)
    check(recipe, export, "stages.first.dialogue=false")
    text = load_text(Model(pretrained=str(export)).text_tokenizer)
    assert text.encode("b") == load_text(str(export / "text")).encode("b") != load_text("builtin").encode("b")
    with pytest.raises(UserError, match="has different token ids"):
        check(recipe, export, "model.text_tokenizer=builtin")
