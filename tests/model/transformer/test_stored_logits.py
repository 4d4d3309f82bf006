"""The shipped models give the logits that release 0.9.0 computed, in training and through the cache."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest
import torch

import nextscale.model
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, TextPart, pack

WEIGHTS = Path(nextscale.model.__file__).parent / "weights"
RECORD = Path(__file__).with_name("stored_logits.json")
MODELS = sorted(folder.parent.name for folder in WEIGHTS.glob("*/transformer"))
SOURCE, RESULT = square([1, 2, 3, 5], 8), ScaleSchedule("wide", ((1, 1), (2, 2), (2, 3), (4, 6)), 8)


def load_edit(name):
    """Return a shipped model, and the context and the result of an edit with arbitrary codes."""
    model = NextScaleTransformer.from_pretrained(WEIGHTS / name / "transformer").eval()
    source, result = (np.arange(one.tokens) * 7919 % model.config.codebook_size for one in (SOURCE, RESULT))
    context = (ImagePart(SOURCE, source, source, loss=False), TextPart([300, 41, 7], loss=False))
    return model, context, ImagePart(RESULT, result, result)


@torch.no_grad()
def score_in_training(model, context, result):
    hidden = model.hidden(pack([[*context, result]], model.config))[-RESULT.tokens - 1 : -1]
    return model.code_logits(hidden).log_softmax(-1)[range(RESULT.tokens), result.targets].numpy()


@pytest.mark.parametrize("name", MODELS)
def test_a_shipped_model_gives_its_recorded_log_probabilities(name):
    model, context, result = load_edit(name)
    recorded = json.loads(RECORD.read_text())[name]
    np.testing.assert_allclose(score_in_training(model, context, result), recorded, atol=1e-3)
    request = Request(
        seed=0, context=context, schedule=RESULT, prefix=result.targets.tolist(), scored_scales=4
    )
    ((cached,),) = generate(model, [request], SamplingOptions(guidance=1))
    np.testing.assert_allclose(cached.log_probabilities, recorded, atol=1e-3)
    assert not np.allclose(score_in_training(model, context[1:], result), recorded, atol=1e-2)
