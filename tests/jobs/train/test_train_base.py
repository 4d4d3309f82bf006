"""A stage starts only from a model that was trained with the recipe's tokenizers."""

from __future__ import annotations

import shutil
from dataclasses import replace

import pytest
import torch
from safetensors.torch import load_file, save_file
from support import commit
from tokenizers import Tokenizer, models
from transformers import PreTrainedTokenizerFast

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import ALONE
from nextscale.jobs.common.training.reporting.publish import publish_folder
from nextscale.jobs.train.run import train
from nextscale.jobs.train.start import start_model
from nextscale.model.exports.folders import find_weights
from nextscale.model.tokenizer import ImageTokenizer

BUILTIN = find_weights("builtin/")


def publish_tokenizer(folder, change):
    """The builtin tokenizer as an output, after a change to the rows of its codebook."""
    shutil.copytree(BUILTIN / "joint", folder / "own")
    weights = load_file(folder / "own/model.safetensors")
    torch.manual_seed(0)
    weights |= {name: change(rows) for name, rows in weights.items() if name.startswith("quantizer.")}
    save_file(weights, folder / "own/model.safetensors")
    return commit(folder, "tokenizer/joint", publish_folder(Output(str(folder)), str(folder / "own")))


@pytest.fixture(scope="module")
def tokenizers(tmp_path_factory):
    changes = {
        "continued": lambda rows: rows + 0.01 * torch.randn_like(rows),
        "shuffled": lambda rows: rows.roll(1, 0),
        "half": lambda rows: torch.cat([rows[:128], rows[128:].roll(1, 0)]),
    }
    return {name: publish_tokenizer(tmp_path_factory.mktemp(name), one) for name, one in changes.items()}


@pytest.fixture(scope="module")
def bare(tmp_path_factory):
    """The builtin transformer without the rest of its export."""
    return str(shutil.copytree(BUILTIN / "transformer", tmp_path_factory.mktemp("bare") / "model"))


@pytest.fixture(scope="module")
def other_text(tmp_path_factory):
    """A text tokenizer with the size and the end token of the builtin one."""
    folder = tmp_path_factory.mktemp("text")
    words = {"<end>": 0} | {f"w{number}": number for number in range(1, 1026)}
    core = Tokenizer(models.WordLevel(words, unk_token="w1"))
    PreTrainedTokenizerFast(tokenizer_object=core, eos_token="<end>").save_pretrained(folder)
    return str(folder)


@pytest.fixture
def task(make_spec, tokenizers):
    def make(tokenizer="continued", model=None, **stage):
        spec = make_spec("run", **stage)
        spec.inputs["tokenizer/joint"] = [tokenizers[tokenizer]]
        settings = spec.settings.model_copy(update={"model": Model(**model or {"preset": "tiny"})})
        return task_of(spec.model_copy(update={"settings": settings}))

    return make


@pytest.mark.parametrize("way", ["part", "export", "pretrained", "bare"])
def test_only_the_models_own_image_tokenizer_is_accepted(task, bare, way):
    start = {
        "part": {"start_from": "builtin/transformer"},
        "export": {"start_from": str(BUILTIN)},
        "pretrained": {"model": {"pretrained": "builtin"}},
        "bare": {"start_from": bare},
    }[way]
    found = start_model(task(dialogue=True, **start), None)
    assert found.visual.codebook.weight.equal(load_transformer(bare).visual.codebook.weight)
    setting = "model.pretrained" if way == "pretrained" else "stages.first.start_from"
    for other in ["shuffled"] if way == "bare" else ["shuffled", "half"]:
        error = train(ALONE, task(other, **start))  # returned, so that no worker is restarted
        assert str(error).startswith(f"{setting}: ")
        assert "was trained with a different image tokenizer. Set tokenizer.pretrained to" in str(error)


@pytest.mark.integration
def test_a_model_goes_on_with_the_pixel_branch_of_its_own_tokenizer_only(task, tokenizers, tmp_path):
    whole = load_tokenizer("builtin/joint")
    pixel = ImageTokenizer(whole.config.pixel_branch())
    for name, shift in (("pixel", 0), ("other pixel", 1)):
        pixel.quantizer.pixel_VP.data = whole.quantizer.pixel_VP.roll(shift, 0)
        pixel.save_pretrained(tmp_path / name / "own")
        files = publish_folder(Output(str(tmp_path / name)), str(tmp_path / name / "own"))
        tokenizers[name] = commit(tmp_path / name, "tokenizer/joint", files)
    model = {"preset": "tiny", "extra_inputs": ["source"], "separate_heads": True}
    found = start_model(task("pixel", model, start_from="builtin/transformer", dialogue=True), None)
    assert (found.config.extra_inputs, found.config.separate_heads) == (("source",), True)
    assert found.visual.codebook.weight.equal(whole.quantizer.pixel_VP)
    assert not found.visual.codebook.weight.requires_grad
    with pytest.raises(UserError, match="a different image tokenizer"):
        start_model(task("other pixel", model, start_from="builtin/transformer"), None)


@pytest.mark.parametrize("inputs", [None, ["source"]])
def test_beside_a_lora_the_image_weights_learn_only_if_some_are_new(task, inputs):
    model = {"pretrained": "builtin", "extra_inputs": inputs}
    found = start_model(task(model=model, lora={"rank": 2}, dialogue=True), None)
    learning = {name.split(".")[1] for name, p in found.named_parameters() if p.requires_grad}
    assert "extra" in learning if inputs else not learning


def test_fine_tuning_can_switch_passes_on_and_trains_their_weights_beside_a_lora(task):
    found = start_model(
        task(model={"pretrained": "builtin", "passes": 4}, lora={"rank": 2}, dialogue=True), None
    )
    assert found.config.passes == 4
    assert all(one.requires_grad for one in found.visual.passes.parameters())


def test_another_text_tokenizer_of_the_same_size_is_refused(task, other_text, tmp_path):
    files = publish_folder(Output(str(tmp_path)), str(BUILTIN / "transformer"))
    stored = commit(tmp_path, "training/sft", files, text_tokenizer="builtin")
    start_model(task(start_from=stored, dialogue=True), None)
    other = {"preset": "tiny", "text_tokenizer": other_text}
    for start in (
        task(model=other, start_from="builtin/transformer"),
        task(model=other, start_from=stored),
        task(model={"pretrained": "builtin", "text_tokenizer": other_text}),
    ):
        with pytest.raises(UserError, match="was trained with a different text tokenizer"):
            start_model(start, None)


def test_a_dialogue_format_that_is_dropped_by_default_is_warned_of(task):
    def said(**stage):
        lines = []
        start_model(task(start_from="builtin/transformer", **stage), None, replace(ALONE, log=lines.append))
        return lines

    (line,) = said()
    assert line.startswith("stages.first.dialogue: the model to start from was trained on dialogues")
    assert said(dialogue=False) == said(dialogue=True) == said(learning_rate=0) == []
