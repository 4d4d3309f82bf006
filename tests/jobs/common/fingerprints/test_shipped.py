"""Shipped models: any export in their folder works by its name, and hides nothing of the user's."""

import asyncio
import shutil
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from support import commit
from tests.unfitted import draft

from nextscale.assets.graph import job_assets
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import Output
from nextscale.jobs.common.fingerprints.places import is_own_path
from nextscale.jobs.common.models.exporting import write_exported
from nextscale.jobs.common.models.load import load_tokenizer, load_transformer
from nextscale.jobs.generate.serve.deployment import Replica
from nextscale.jobs.generate.serve.order import Order
from nextscale.jobs.generate.serve.settings import Serving
from nextscale.jobs.tokenize.tokenizer.pretrained import config_of
from nextscale.model.exports import shipped_models
from nextscale.model.exports.exported import read_exported
from nextscale.model.exports.folders import content_of, find_weights
from nextscale.model.exports.resolve import exported_with, find_exported
from nextscale.model.exports.text_loading import load_text
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.pipelines.cli.models import models
from nextscale.pipelines.workspace.models import resolve
from nextscale.pipelines.workspace.models.resolve import find_model, other_shipped

BUILTIN = find_weights("builtin/")


def published(folder, config):
    """A finished output with a new tokenizer."""
    ImageTokenizer(config).save_pretrained(folder / "made")
    files = [
        Output(str(folder)).publish(f"model/{f.name}", f.read_bytes()) for f in (folder / "made").iterdir()
    ]
    return commit(folder, "tokenizer/joint", files)


@pytest.fixture(scope="module")
def package(tmp_path_factory):
    """A folder of shipped models: `builtin`, and `icons`, whose tokenizer has the pixel branch alone."""
    folder = tmp_path_factory.mktemp("shipped")
    (folder / "builtin").symlink_to(BUILTIN)
    (folder / "__pycache__").mkdir()
    config = replace(TokenizerConfig.preset("scenes").pixel_branch(), pixel_width=40)
    tokenizer = published(tmp_path_factory.mktemp("pixel"), config)
    write_exported(folder / "icons", exported_with("builtin"), "", {"joint": tokenizer, "decoder": tokenizer})
    (folder / "icons/transformer").symlink_to(BUILTIN / "transformer")
    return folder


@pytest.fixture(autouse=True)
def _with_icons(package, tmp_path, monkeypatch):
    monkeypatch.setattr(shipped_models, "WEIGHTS_FOLDER", package)
    monkeypatch.setenv("NEXTSCALE_HOME", str(tmp_path / "home"))
    monkeypatch.chdir(tmp_path)


def test_a_model_and_its_parts_load_by_name(package):
    assert find_exported("icons") == str(package / "icons")
    assert load_transformer("icons/transformer").config.codebook_size == 256
    assert load_text("icons").size == load_text("builtin").size
    assert exported_with("icons/transformer") == read_exported(str(package / "icons"))
    with pytest.raises(UserError, match="only part of one"):
        find_exported("icons/joint")


@pytest.mark.parametrize(
    ("name", "released"),
    [("builtin", "6a91cdc455b5ec74"), ("scenes", "067c8d7370d64be0"), ("small-decoder", "866f37f656fa84df")],
)
def test_a_model_that_is_named_by_its_path_keeps_its_released_checksum(name, released):
    assert content_of(str(BUILTIN.parent / name)) == released, "see jobs/compat/earlier_cards.py"


def test_a_tokenizer_without_a_separate_decoder_is_stored_once(package):
    assert not (package / "icons/decoder").exists()
    assert torch.equal(load_tokenizer("icons/decoder").codebook(), load_tokenizer("icons/joint").codebook())
    assert find_model("icons").trained.tokenizer == str(package / "icons/joint")


@pytest.mark.parametrize(("semantic_width", "seed"), [(32, 0), (0, 1)])
def test_a_semantic_branch_or_other_weights_keep_the_decoder(tmp_path, semantic_width, seed):
    config = replace(TokenizerConfig.preset("tiny"), semantic_width=semantic_width)
    parts = {"joint": config, "decoder": replace(config, seed=seed)}
    outputs = {part: published(tmp_path / part, one) for part, one in parts.items()}
    write_exported(tmp_path / "out", exported_with("builtin"), "", outputs)
    assert (tmp_path / "out/decoder/model.safetensors").is_file()


@pytest.mark.parametrize("name", ["icons", "./copy"])
def test_it_can_be_fine_tuned(package, name):
    shutil.copytree(package / "icons", "copy")
    recipe = draft(None, "finetune", [f"model.pretrained={name}"]).recipe
    keys = {one.key for one in job_assets(recipe)}
    assert "tokenizer/decoder" in keys
    assert "tokenizer/semantic" not in keys
    assert config_of(recipe.tokenizer, "decoder").pixel_width == 40
    assert recipe.model.input_features == "accumulated"


def test_the_users_own_model_keeps_its_name(tmp_path):
    shutil.copytree(BUILTIN, "icons", ignore=shutil.ignore_patterns("semantic", "*.safetensors"))
    assert find_exported("icons") == str(tmp_path / "icons")
    assert content_of("icons") == content_of("./icons") != "icons"
    assert find_weights("icons/semantic") == Path("icons/semantic")  # missing, rather than one of ours
    assert draft(None, "finetune", ["model.pretrained=icons"]).recipe.model.pretrained == str(
        tmp_path / "icons"
    )


@pytest.mark.parametrize(
    ("name", "file"),
    [
        ("icons", "icons/config.json"),
        ("icons", "icons/tokenizer.json"),
        ("icons/transformer", "icons/transformer/config.json"),
        ("icons/checkpoints/sft", "icons/checkpoints/sft/manifest.parquet"),
    ],
)
def test_other_weights_of_the_user_keep_theirs(name, file):
    assert not is_own_path(name)
    Path(file).parent.mkdir(parents=True)
    Path(file).touch()
    assert is_own_path(name)


def test_a_home_or_images_with_the_name_hide_nothing(package):
    Path("icons/recipes").mkdir(parents=True)
    Path("icons/cat.png").touch()
    assert find_exported("icons") == str(package / "icons")
    assert content_of("icons") == "icons"


@pytest.mark.parametrize(
    "name", ["icons/a-hub-model", "icons/4f0c2a19", "icons/..", "./icons", "__pycache__", ""]
)
def test_other_names_are_not_shipped(name):
    assert shipped_models.find_shipped(name) is None


def test_they_are_listed_without_a_home(capsys):
    models()
    assert "builtin, icons" in capsys.readouterr().out


def one_by_one(write):
    return lambda order: write([order])


def test_a_server_of_another_default_still_serves_builtin(monkeypatch):
    for module in (shipped_models, resolve):
        monkeypatch.setattr(module, "DEFAULT_MODEL", "icons")
    monkeypatch.setattr("ray.serve.batch", lambda **_: one_by_one)  # Ray's works only in a running deployment
    default = find_model(None).trained
    replica = Replica(default, Serving(0, 1, 4, 4, None, other_shipped(default)))
    assert replica.names() == ["icons", "builtin"]

    async def tokenizer_of(model):
        order = Order(model=model, turns=[["a red circle"]], mode="picture", samples=1, seed=0)
        accepted, _ = await order.place(replica)
        return accepted.made_by["tokenizer"]

    async def all_three():
        return await asyncio.gather(*map(tokenizer_of, (None, "icons", "builtin")))

    assert asyncio.run(all_three()) == [
        content_of(f"{name}/decoder") for name in ("icons", "icons", "builtin")
    ]
