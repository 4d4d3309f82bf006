"""A published language model through alignment and a short stage, and on to an export."""

import json

import pytest
import torch
from PIL import Image
from tests.published import SMOLLM
from transformers import AutoModelForCausalLM, AutoTokenizer

from nextscale.jobs.common.models.load import load_transformer
from nextscale.model.hub import local_folder
from nextscale.model.transformer.sequence.layout import TextPart, pack

RECIPE = """
format: 2
name: published
sources:
  t2i: {kind: scenes, count: 24, size: 32}
curation:
  t2i:
    filters: {min_side: 32, min_entropy: 0.1, min_sharpness: 1, max_border: 0.99, max_frame: 1}
levels:
  small: {schedule: [1, 2, 4], cell: 8}
tokenizer: {pretrained: builtin}
model: {preset: tiny, text_tokenizer: builtin}
stages:
  alignment: &stage
    level: small
    trainable: new
    steps: 8
    packs_per_step: 1
    learning_rate: 1e-3
    warmup_steps: 1
    workers: 1
    packing: {max_tokens: 128}
  short: {<<: *stage, trainable: all, dialogue: true, steps: 2, learning_rate: 1e-4}
"""
SENTENCE = "The capital of France is Paris, and the river that runs through it is the Seine."


@torch.no_grad()
def losses(model, ids):
    """Of a text: among text tokens, as text is generated, and among all tokens, as in training."""
    logits = model.logits(model.hidden(pack([[TextPart(ids)]], model.config)))[:-1]
    return [
        float(torch.nn.functional.cross_entropy(some, torch.tensor(ids[1:])))
        for some in (logits[:, : model.config.text_vocabulary], logits)
    ]


@pytest.mark.chaos
def test_smollm2_keeps_its_text_through_alignment_and_is_exported(published, nextscale, tmp_path):
    def told(*arguments):
        done = nextscale(*arguments)
        assert done.returncode == 0, done.stderr
        assert "transformers" not in done.stderr
        return done.stdout

    (tmp_path / "recipe.yaml").write_text(RECIPE)
    start = ("run", "--recipe", "recipe.yaml", "--set", f"model.pretrained={published(SMOLLM)}")
    refused = nextscale(*start, "--set", "model.text_tokenizer=builtin")
    assert "'builtin' has different token ids" in refused.stderr
    assert not (tmp_path / "home" / "checkpoints").exists()
    folders = {one["asset"]: one["folder"] for one in json.loads(told(*start, "--json"))["assets"]}

    ids = AutoTokenizer.from_pretrained(local_folder(SMOLLM)).encode(SENTENCE)
    theirs = AutoModelForCausalLM.from_pretrained(local_folder(SMOLLM), dtype=torch.float32)
    before = theirs(torch.tensor([ids]), labels=torch.tensor([ids])).loss.item()
    aligned, among_all = losses(load_transformer(folders["training/alignment"]), ids)
    trained, _ = losses(load_transformer(folders["training/short"]), ids)
    assert aligned == pytest.approx(before, abs=1e-5)
    assert among_all == pytest.approx(before, abs=0.05)
    assert 1e-4 < abs(trained - before) < 0.5

    told("export", "-o", "model")
    told("generate", "a star", "--model", "./model", "--n", "1", "-o", "star.png")
    assert Image.open(tmp_path / "star.png").size == (32, 32)
    question = ("What is the capital of France?", "--text", "--temperature", "0.01", "--n", "1")
    assert "Paris" in told("generate", *question)
