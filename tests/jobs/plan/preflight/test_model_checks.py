"""`plan` and `run` refuse a model that cannot be used before they build anything, and pin those that can."""

import json
import shutil
from pathlib import Path

import dagster as dg
import pytest
import torch
from huggingface_hub import constants, hf_hub_download, snapshot_download
from safetensors.torch import save
from tests.published import SMOLLM
from transformers import AutoModel, LlamaConfig

from nextscale.assets.execution.build import build_assets
from nextscale.infra.errors import UserError
from nextscale.model.exports.folders import find_weights
from nextscale.model.pretrained import load_published
from nextscale.pipelines.cli.plan import plan
from nextscale.pipelines.cli.run import run
from nextscale.pipelines.workspace.home import resume

BUILTIN = find_weights("builtin/")
SCENES = "sources.t2i={kind: scenes, count: 4}"
WEIGHTS = save({"weight": torch.ones(64)})
CONFIG = {"config.json": b'{"model_type": "siglip"}'}
SHARDS = {"weight_map": {"a": "model-1.safetensors", "b": "model-2.safetensors"}}
TEACHER = "tokenizer.semantic.pretrained"
REWARD = "{kind: objects, colours: null, detector: we/encoder}"
DETECTED = f"reinforcement={{level: '256', steps: 1, learning_rate: 1, rewards: {{boxes: {REWARD}}}}}"


def refusal(command, home, *settings, recipe="folder"):
    """The error of a command, which must come before any job has run."""
    with pytest.raises(UserError) as caught:
        command(recipe=recipe, settings=[SCENES, "sources.subject=null", *settings], home=str(home))
    assert not {"curated", "checkpoints"} & {path.name for path in home.glob("*")}
    assert not (home / "recipes/current.yaml").exists()
    return str(caught.value)


@pytest.fixture
def offline(monkeypatch):
    return lambda: monkeypatch.setattr(constants, "HF_HUB_OFFLINE", True)


@pytest.mark.integration
@pytest.mark.parametrize("command", [plan, run])
@pytest.mark.parametrize(
    ("name", "told"),
    [
        ("we/missing", "we/missing is neither a path nor a model on Hugging Face"),
        ("we/gated", "we/gated is gated. Accept its terms"),
        ("we/gated@v9", "we/gated has no revision v9"),
        ("./nowhere", "nowhere: no such file or folder"),
    ],
)
def test_a_model_that_cannot_be_had(hub, tmp_path, command, name, told):
    hub.push("we/gated", CONFIG | {"model.safetensors": WEIGHTS})
    hub.gated.add("we/gated")
    error = refusal(command, tmp_path / "home", f"{TEACHER}={name}")
    assert error.startswith(f"{TEACHER}: ")
    assert told in error


@pytest.mark.integration
@pytest.mark.parametrize(
    ("files", "told"),
    [
        ({"model.safetensors": WEIGHTS[:-9]}, "model.safetensors is incomplete or damaged"),
        ({"model.safetensors": b""}, "model.safetensors is incomplete or damaged"),
        ({"model.safetensors": b"version https://git-lfs.github.com/spec/v1\n"}, "git lfs pull"),
        (
            {"model-1.safetensors": WEIGHTS, "model.safetensors.index.json": json.dumps(SHARDS).encode()},
            "lacks model-2.safetensors",
        ),
        ({"pytorch_model.bin": b"PK"}, "has no weights in safetensors"),
    ],
)
def test_half_a_download(hub, tmp_path, files, told):
    folder = tmp_path / "model"
    folder.mkdir()
    for name, data in (CONFIG | files).items():
        (folder / name).write_bytes(data)
    assert told in refusal(plan, tmp_path / "home", f"{TEACHER}={folder}")
    hub.push("we/half", folder)
    assert told in refusal(run, tmp_path / "home", f"{TEACHER}=we/half")


@pytest.mark.parametrize(
    ("setting", "where"),
    [
        ("tokenizer.vgg16=./vgg.pth", "tokenizer.vgg16"),
        ("model.text_tokenizer=we/missing", "model.text_tokenizer"),
        ("stages.alignment.start_from=./old/transformer", "stages.alignment.start_from"),
        ("curation.t2i.embedding={encoder: {kind: open_clip}}", "curation.t2i.embedding.encoder.model"),
        (DETECTED, "reinforcement.rewards.boxes.detector"),
    ],
)
def test_every_kind_of_setting_is_checked(hub, tmp_path, setting, where):
    assert refusal(run, tmp_path / "home", setting).startswith(f"{where}: ")


def test_another_text_tokenizer_than_the_language_models(published, tmp_path):
    settings = f"model.pretrained={published(SMOLLM)}", "model.text_tokenizer=builtin"
    assert "'builtin' has different token ids from" in refusal(run, tmp_path / "home", *settings)


@pytest.mark.usefixtures("ray_session")
def test_a_training_from_dagster_checks_the_later_steps_of_its_run(tmp_path):
    home, tiny = str(tmp_path / "home"), str(Path(__file__).parents[3] / "pipelines/cli/tiny.yaml")
    run(tiny, ["sources.t2i.count=4", f"{TEACHER}=./nowhere"], "t2i/captioned", home)
    workspace = resume(home)
    assets = build_assets(workspace.project())
    with workspace.open_instance() as instance, pytest.raises(dg.Failure, match="nowhere: no such file"):
        dg.materialize(assets, selection=["tokenizer/pixel", "tokenizer/joint"], instance=instance)
    assert not Path(home, "checkpoints").exists()


def test_a_detector_must_detect(hub, tmp_path):
    hub.push("we/encoder", CONFIG | {"model.safetensors": WEIGHTS})
    assert "of type siglip is not an object detector" in refusal(run, tmp_path / "home", DETECTED)


@pytest.mark.integration
def test_offline_one_line_says_what_to_download(hub, offline, tmp_path):
    hub.push("we/encoder", CONFIG | {"model.safetensors": WEIGHTS})
    hf_hub_download("we/encoder", "config.json")
    offline()
    assert "Run `hf download we/encoder` with" in refusal(run, tmp_path / "a", f"{TEACHER}=we/encoder")
    assert "Run `hf download we/other` with" in refusal(run, tmp_path / "b", f"{TEACHER}=we/other")


@pytest.fixture
def llama(tmp_path):
    config = LlamaConfig(
        vocab_size=8, hidden_size=8, intermediate_size=8, num_hidden_layers=1, num_attention_heads=1
    )
    AutoModel.from_config(config).save_pretrained(tmp_path / "llama")
    return tmp_path / "llama"


@pytest.mark.integration
def test_offline_what_another_program_cached_is_enough(hub, offline, llama, capfd):
    (llama / "unread.json").write_text("{}")
    hub.push("we/llama", llama)
    theirs = AutoModel.from_pretrained("we/llama")
    offline()
    capfd.readouterr()
    assert torch.equal(load_published(AutoModel, "we/llama").norm.weight, theirs.norm.weight)
    assert capfd.readouterr() == ("", "")


def test_offline_a_cached_model_serves_although_its_branch_has_moved(hub, offline, llama, tmp_path):
    hub.push("we/llama", llama)
    load_published(AutoModel, "we/llama")
    hub.push("we/llama", CONFIG | {"model.safetensors": WEIGHTS})
    hf_hub_download("we/llama", "config.json")
    offline()
    assert load_published(AutoModel, "we/llama").config.hidden_size == 8


def test_offline_a_model_that_was_downloaded_by_its_commit_serves(hub, offline, llama):
    snapshot_download("we/llama", revision=hub.push("we/llama", llama))
    offline()
    assert load_published(AutoModel, "we/llama").config.hidden_size == 8


def test_a_model_without_safetensors_comes_from_the_hubs_conversion(hub, offline, llama):
    hub.push("we/old", {"pytorch_model.bin": b"older"})
    hub.push("we/old", CONFIG | {"model.safetensors": WEIGHTS}, "refs/pr/2")
    hub.push("we/old", {"config.json": (llama / "config.json").read_bytes(), "pytorch_model.bin": b"PK"})
    hub.push("we/old", llama, "refs/pr/3")
    assert load_published(AutoModel, "we/old").config.hidden_size == 8
    offline()
    assert load_published(AutoModel, "we/old").config.hidden_size == 8
    assert not any(path.endswith(".bin") for path in hub.requests)


@pytest.mark.usefixtures("ray_session")
def test_a_home_keeps_the_commit_that_it_first_used(hub, offline, tmp_path):
    def imported(home, part, name="we/model"):
        settings = [SCENES, f"tokenizer.pretrained={name}"]
        run(recipe="finetune", settings=settings, select=f"tokenizer/{part}", home=str(home))
        newest = max(home.glob(f"checkpoints/tokenizer/{part}/*"), key=lambda path: path.stat().st_mtime_ns)
        origin = json.loads((home / "recipes/outputs" / f"{newest.relative_to(home)}.json").read_text())
        return next(newest.rglob("*.safetensors")).read_bytes(), origin["models"]

    home, newer = tmp_path / "home", shutil.copytree(BUILTIN, tmp_path / "newer")
    shutil.copytree(BUILTIN / "joint", newer / "decoder", dirs_exist_ok=True)
    weights = [(folder / "decoder/model.safetensors").read_bytes() for folder in (BUILTIN, newer)]
    first = hub.push("we/model", BUILTIN)
    assert imported(home, "joint")[1] == {"we/model": first}
    second = hub.push("we/model", newer)
    assert imported(tmp_path / "other", "decoder") == (weights[1], {"we/model": second})
    offline()
    assert imported(home, "decoder") == (weights[0], {"we/model": first})
    assert imported(home, "decoder", f"we/model@{second}")[0] == weights[1]
