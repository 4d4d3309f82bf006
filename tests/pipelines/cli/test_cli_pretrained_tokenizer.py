"""Every command on a home whose image tokenizer was imported, not trained."""

import json
from pathlib import Path

import pytest
from PIL import Image

from nextscale.jobs.places import find_weights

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


@pytest.mark.chaos
def test_the_whole_way_and_again_from_its_export(nextscale, tmp_path):
    def told(*arguments):
        done = nextscale(*arguments)
        assert done.returncode == 0, done.stderr
        return done.stdout

    def folders(*arguments):
        return {one["asset"]: one["folder"] for one in json.loads(told(*arguments, "--json"))["assets"]}

    (tmp_path / "recipe.yaml").write_text(RECIPE)
    planned = json.loads(told("plan", "--recipe", "recipe.yaml", "--json"))["assets"]
    assert not any(one["flops"] for one in planned if one["asset"].startswith("tokenizer/"))
    first = folders("run", "--recipe", "recipe.yaml")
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
    second = folders("run", "--set", "tokenizer.pretrained=./model")
    assert {key.partition("/")[0] for key in first if first[key] != second[key]} == {"tokenizer"}
