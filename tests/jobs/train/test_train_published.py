"""Real language models, as they are published, predict text as in transformers."""

import pytest
import torch
from tests.published import SMOLLM, SMOLVLM
from transformers import AutoModelForCausalLM, AutoModelForImageTextToText

from bench.training import float16
from nextscale.jobs.common.models.load import load_tokenizer, new_transformer
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import task_of
from nextscale.jobs.common.training.process_group import alone
from nextscale.jobs.train.run import train
from nextscale.model.exports.text_loading import load_text
from nextscale.model.pretrained import load_published
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import TextPart, pack


@torch.no_grad()
def require_same_text(ours, kind, name):
    ids = load_text(name).encode("The capital of France is")
    logits = ours.lm_head(ours.hidden(pack([[TextPart(ids)]], ours.config)))
    torch.testing.assert_close(
        logits, load_published(kind, name)(torch.tensor([ids])).logits[0], atol=1e-4, rtol=0
    )


@pytest.mark.chaos
def test_smollm2_after_alignment(published, make_spec):
    """Its embeddings are tied, and weight decay must not reach them."""
    spec = make_spec("run", trainable="new", steps=1, packs_per_step=1, warmup_steps=0, decay_embeddings=True)
    settings = spec.settings.model_copy(update={"model": Model(pretrained=published(SMOLLM))})
    with alone(lambda done, steps, figures: None) as world:
        assert train(world, task_of(spec.model_copy(update={"settings": settings}))) is None
    aligned = NextScaleTransformer.from_pretrained(f"{spec.output}/model")
    assert aligned.visual.scale_count.weight.any()  # which starts at zero
    require_same_text(aligned, AutoModelForCausalLM, SMOLLM)


@pytest.mark.chaos
def test_smollm2_trains_in_fp16_within_the_noise_of_fp32(published):
    published(float16.NAME)
    runs = float16.compare(steps=3)
    exact = runs["fp32"]["held_out_loss"][1]
    noise = abs(runs["fp32, another order"]["held_out_loss"][1] - exact)
    for run in (runs["fp16, autocast"], runs["fp16, DeepSpeed"]):
        assert (run["overflows"], run["largest_activation"] > 2**14) == (0, True)
        assert run["gradient_error"] < 0.03 < runs["bf16, autocast"]["gradient_error"]
        assert 0 < abs(run["held_out_loss"][1] - exact) < noise


def test_the_language_model_of_smolvlm(published, tokenizer_folder):
    ours = new_transformer(Model(pretrained=published(SMOLVLM)), load_tokenizer(tokenizer_folder))
    require_same_text(ours, AutoModelForImageTextToText, SMOLVLM)
