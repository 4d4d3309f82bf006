"""Every command on a home whose image tokenizer was imported, not trained."""

import json
from pathlib import Path

import pytest
import torch
import var_reference
from fastapi.testclient import TestClient
from PIL import Image
from tests.jobs.support import iter_documents

from nextscale.infra.outputs.document import format_id
from nextscale.jobs.common.models.load import load_transformer
from nextscale.model.exports.folders import find_weights
from nextscale.pipelines.pages.app import create_app, open_site
from nextscale.pipelines.workspace.home import resume

RECIPE = """
format: 2
name: imported
sources:
  t2i: {kind: scenes, count: 24, size: 32}
curation:
  t2i:
    filters: {min_side: 32, min_entropy: 0.1, min_sharpness: 1, max_border: 0.99, max_frame: 1}
    topics: {by: picture, taxonomy: {stars: [star], circles: [circle]}}
levels:
  small: {schedule: [1, 2, 4], cell: 8}
tokenizer: {pretrained: builtin}
model: {preset: tiny}
stages:
  only: {level: small, steps: 2, learning_rate: 1e-3, workers: 1, packing: {max_tokens: 128}}
"""


pytestmark = pytest.mark.chaos


@pytest.fixture
def told(nextscale, tmp_path):
    """The output of a command that succeeds, next to the recipe."""
    (tmp_path / "recipe.yaml").write_text(RECIPE)

    def call(*arguments):
        done = nextscale(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    return call


def folders(told, *arguments):
    return {one["asset"]: one["folder"] for one in json.loads(told(*arguments, "--json"))["assets"]}


def test_the_whole_way_and_again_from_its_export(told, tmp_path):
    planned = json.loads(told("plan", "--recipe", "recipe.yaml", "--json"))["assets"]
    assert not any(one["flops"] for one in planned if one["asset"].startswith("tokenizer/"))
    first = folders(told, "run", "--recipe", "recipe.yaml")
    assert {"tokenizer/semantic", "evaluation/tokenizer"} <= first.keys()
    assert "only/" in told("models")
    assert "stale" not in told("status")
    told("generate", "a star", "--n", "1", "-o", "star.png")
    assert Image.open(tmp_path / "star.png").size == (32, 32)
    assert "32" in told("evaluate-tokenizer", ".")

    told("export", "-o", "model")
    for part in ("joint", "decoder", "semantic"):
        weights = Path(part, "model.safetensors")
        assert (tmp_path / "model" / weights).read_bytes() == find_weights(f"builtin/{weights}").read_bytes()
    # The same weights under another name: nothing after the imports is made again.
    second = folders(told, "run", "--set", "tokenizer.pretrained=./model")
    assert {key.partition("/")[0] for key in first if first[key] != second[key]} == {"tokenizer"}

    workspace = resume(str(tmp_path / "home"))
    with workspace.open_instance() as instance, open_site(workspace.home, instance) as site:
        visitor = TestClient(create_app(site))
        for page in ("/", "/training", "/draw", "/assets/tokenizer/joint", "/assets/evaluation/tokenizer"):
            assert visitor.get(page).status_code == 200, page
    sample = next(iter_documents(first["t2i/captioned"]))[0]
    assert "tokens/t2i" in told("trace", format_id(sample.sample_id))
    assert "/checkpoints/tokenizer/" not in told("forget", format_id(sample.sample_id), "--yes")


def test_the_file_of_var_trains_sharded_and_generates(told, tmp_path):
    weights = var_reference.random_weights(widths=(32, 32, 32, 32))
    torch.save(weights, tmp_path / "vae.pth")
    settings = (
        "tokenizer.pretrained=vae.pth",
        "curation.t2i.topics.by=caption",
        "tokens.min_psnr=0",
        "model.input_features=accumulated",
        "stages.only.workers=2",
        "stages.only.zero_stage=3",
        "diffusion={level: small, base: {steps: 1, workers: 1}, sampling: {steps: 1}}",
    )
    options = ["--recipe", "recipe.yaml", *(part for one in settings for part in ("--set", one))]
    told("plan", *options)
    made = folders(told, "run", *options, "--select", "training/only,diffusion/base,evaluation/tokenizer")
    assert "tokenizer/semantic" not in made
    filters = load_transformer(made["training/only"]).visual.filters.weight
    first = weights[f"{var_reference.RESIDUAL}.0.weight"].flatten()
    torch.testing.assert_close(filters[0, : len(first)], first, atol=0.01, rtol=0)
    told("export", "-o", "model")
    told("generate", "a star", "--n", "1", "--model", "model", "--refine", "-o", "star.png")
    assert Image.open(tmp_path / "star.png").size == (32, 32)
