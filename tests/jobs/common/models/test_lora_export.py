"""A LoRA alone is small, names its base, and stands for the merged export wherever one is accepted."""

from __future__ import annotations

import json
import shutil

import pytest
import torch
from safetensors.torch import load_file, save_file
from support import commit
from tests.published import SMOLLM
from transformers import LlamaConfig, LlamaForCausalLM

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.exporting import write_exported
from nextscale.jobs.common.models.load import load_transformer, new_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.reporting.publish import publish_folder
from nextscale.jobs.tokenize.tokenizer import pretrained
from nextscale.jobs.tokenize.tokenizer.pretrained_names import ImportSettings
from nextscale.jobs.train.base_model import find_base
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.lora_export import reduce_to_lora
from nextscale.model.exports.resolve import exported_with, find_exported
from nextscale.model.exports.text_loading import load_text
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.loading.backbone import backbone_config, load_backbone
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.lora import SCALE, is_lora

pytestmark = pytest.mark.integration

SIZES = {"text_vocabulary": 1026, "codebook_size": 16, "codebook_width": 8, "end_id": 0}
CONFIG = TransformerConfig(hidden=32, layers=1, heads=2, kv_heads=1, intermediate=48, **SIZES)
WEIGHTS = "transformer/model.safetensors"


@pytest.fixture(autouse=True)
def _own_cache(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    torch.manual_seed(0)


def as_output(model, folder):
    model.save_pretrained(folder / "saved")
    return commit(folder, "any", publish_folder(Output(str(folder)), str(folder / "saved")))


@pytest.fixture(scope="module")
def tokenizer(tmp_path_factory):
    return as_output(ImageTokenizer(TokenizerConfig.preset("tiny")), tmp_path_factory.mktemp("tokenizer"))


@pytest.fixture
def export(tmp_path, tokenizer):
    def write(model, name, base=None, factors=(), **settings):
        parts = {"transformer": as_output(model, tmp_path / "outputs" / name), "joint": tokenizer}
        folder = tmp_path / name
        write_exported(folder, exported_with("builtin").model_copy(update=settings), "card", parts)
        if base:
            reduce_to_lora(folder, str(base), factors, folder)
        return folder

    return write


@pytest.fixture
def base(export):
    return export(NextScaleTransformer(CONFIG), "base")


def tuned(model, folder, targets=("attention", "feed_forward")):
    """The model after a training with LoRA that also changed a weight for images, and its factors."""
    model.add_lora(2, 5.0, targets, seed=len(targets))
    for name, parameter in model.named_parameters():
        if name.endswith(("lora_B", "markers.weight")):
            parameter.data.normal_(std=0.1)
    factors = {name: p.detach() for name, p in model.named_parameters() if is_lora(name)}
    model.save_pretrained(folder)
    return NextScaleTransformer.from_pretrained(folder), factors | {SCALE: torch.tensor(model.lora_scale)}


def start(folder):
    return load_transformer(f"{find_exported(str(folder))}/transformer")


@pytest.fixture
def lora(base, export, tmp_path):
    """A LoRA alone, beside its base and `merged`."""
    model, factors = tuned(start(base), tmp_path / "tuned")
    export(model, "merged")
    return export(model, "lora", base, [factors])


def test_it_is_the_merged_export_to_every_reader(lora, tmp_path):
    assert [path.name for path in lora.rglob("*.safetensors")] == ["adapter_model.safetensors"]
    assert (lora / "adapter_model.safetensors").stat().st_size < (
        tmp_path / "merged" / WEIGHTS
    ).stat().st_size / 10
    wanted = dict(start(tmp_path / "merged").state_dict())
    assert not wanted["model.layers.0.mlp.up_proj.weight"].equal(
        start(tmp_path / "base").model.layers[0].mlp.up_proj.weight
    )
    for found in (
        start(lora),
        new_transformer(Model(pretrained=str(lora)), None),
        load_transformer(find_base("start_from", str(lora)).transformer),
    ):
        torch.testing.assert_close(dict(found.state_dict()), wanted, atol=0, rtol=0)
    settings, output = ImportSettings(pretrained=str(lora), part="joint"), tmp_path / "imported"
    spec = JobSpec(
        asset="tokenizer/joint", fingerprint="f", seed=0, inputs={}, output=str(output), settings=settings
    )
    pretrained.run(spec, SilentReporter())
    assert (output / "model/model.safetensors").read_bytes() == (
        tmp_path / "base/joint/model.safetensors"
    ).read_bytes()


def test_it_moves_with_its_base_and_refuses_another(lora, base, export, tmp_path):
    for folder in (lora, base):
        shutil.copytree(folder, tmp_path / "elsewhere" / folder.name)
    shutil.rmtree(base)
    assert start(tmp_path / "elsewhere/lora").config == CONFIG
    with pytest.raises(
        UserError, match=r"adapter_config\.json: its base model is missing .* Set base_model_name"
    ):
        start(lora)
    export(NextScaleTransformer(CONFIG), "other").rename(base)
    with pytest.raises(UserError, match="base has different weights from the LoRA's base model"):
        start(lora)


def test_its_alpha_sets_its_strength(lora, base):
    file = lora / "adapter_config.json"
    full, none = (start(one).model.layers[0].mlp.up_proj.weight for one in (lora, base))
    file.write_text(json.dumps(json.loads(file.read_text()) | {"lora_alpha": 1}))
    half = start(lora).model.layers[0].mlp.up_proj.weight
    torch.testing.assert_close(half, (full + none) / 2, atol=2e-4, rtol=0)


def test_several_trainings_are_one_lora_over_any_earlier_export(base, export, tmp_path):
    """Also over one that is a LoRA itself, and with the adapter of reinforcement."""
    first, one = tuned(start(base), tmp_path / "first", ["attention"])
    middle = export(first, "middle", base, [one])
    second, other = tuned(first, tmp_path / "second")
    second = second.with_adapter(2, 2, seed=0)
    for name, (over, rank) in {"both": (base, 4), "last": (middle, 2)}.items():
        folder = export(second, name, over, [one, other])
        assert json.loads((folder / "adapter_config.json").read_text())["r"] == rank
        torch.testing.assert_close(start(folder).state_dict(), second.state_dict(), atol=1e-4, rtol=2e-3)
    with pytest.raises(UserError, match=r"^--base: the model differs from this base by more than its LoRA"):
        export(second, "unexplained", base, [other])


@pytest.mark.parametrize(("tied", "markers"), [(True, []), (True, [0, 1024]), (False, [0, 1024])], ids=str)
def test_the_base_may_be_a_language_model_and_peft_reads_the_files(export, tmp_path, tied, markers):
    peft = pytest.importorskip("peft")
    sizes = {"hidden_size": 32, "intermediate_size": 48, "num_hidden_layers": 1, "num_attention_heads": 2}
    llama = LlamaForCausalLM(LlamaConfig(vocab_size=1026, tie_word_embeddings=tied, **sizes)).eval()
    llama.save_pretrained(name := tmp_path / "llama")
    model = load_backbone(name, backbone_config(name, **SIZES), torch.randn(16, 8)).requires_grad_(False)
    model.train_rows(markers)
    for layer in (model.model.embed_tokens, model.lm_head):
        for _, row in layer.iter_rows():
            row.data = torch.randn(32).half().float()
    model, factors = tuned(model, tmp_path / "tuned")
    folder = export(model, "lora", name, [factors])
    assert (folder / "joint/model.safetensors").is_file()
    torch.testing.assert_close(start(folder).state_dict(), model.state_dict(), atol=1e-4, rtol=1e-3)
    theirs = peft.PeftModel.from_pretrained(llama, folder).merge_and_unload().state_dict()
    ours = {name: weight for name, weight in model.state_dict().items() if not name.startswith("visual")}
    torch.testing.assert_close(dict(theirs), ours, atol=1e-6, rtol=0)
    assert not [name for name in load_file(folder / "adapter_model.safetensors") if "tokens.weight" in name]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (
            lambda t: {n: w for n, w in t.items() if "q_proj.lora_A" not in n},
            "has no parameter for .*q_proj.lora_B",
        ),
        (
            lambda t: {n: w[:1] if "lora_B" in n else w for n, w in t.items()},
            "the LoRA matrices of .* do not match",
        ),
        (None, "adapter_model.safetensors is incomplete"),
    ],
)
def test_a_damaged_lora_is_one_line_and_never_its_base(lora, damage, message):
    file = lora / "adapter_model.safetensors"
    if damage:
        save_file({name: weight.clone() for name, weight in damage(load_file(file)).items()}, file)
    else:
        file.write_bytes(file.read_bytes()[:-9])
    with pytest.raises(UserError, match=message):
        start(lora)


def test_an_export_carries_a_text_tokenizer_of_the_hub(published, export):
    name = published(SMOLLM)
    folder = export(NextScaleTransformer(CONFIG), "model", text_tokenizer=name)
    assert read_exported(str(folder)).text_tokenizer == str(folder / "text")
    own, theirs = load_text(str(folder)), load_text(name)
    assert (own.encode("A red café."), own.markers) == (theirs.encode("A red café."), theirs.markers)
