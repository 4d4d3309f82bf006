"""Small configurations and documents for the transformer tests."""

from __future__ import annotations

from dataclasses import replace
from typing import Any, get_args

import numpy as np
import torch
from hypothesis import strategies as st

from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.transformer.config import ContextMode, TransformerConfig
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart

SMALL = square([1, 2, 3], cell=4)
WIDE = ScaleSchedule("wide", ((1, 1), (1, 2), (2, 3), (2, 4)), cell=4)
SINGLE = square([1], cell=4)
TEXTS, CODES = 40, 24
CONFIG = TransformerConfig(
    hidden=48,
    layers=2,
    heads=6,
    kv_heads=2,
    intermediate=64,
    text_vocabulary=TEXTS,
    codebook_size=CODES,
    codebook_width=6,
    end_id=0,
)


MODES = [replace(CONFIG, context_mode=mode) for mode in get_args(ContextMode)]
"""Configurations that differ in the input of images that are read but not predicted."""


def make_model(seed: int = 0, **changes: Any) -> NextScaleTransformer:
    """A model with a codebook, and with weights large enough to reveal mistakes."""
    torch.default_generator.manual_seed(seed)  # `torch.manual_seed` formats a traceback for each kind of GPU
    model = NextScaleTransformer(replace(CONFIG, **changes))
    model.set_codebook(torch.nn.functional.normalize(torch.randn(CODES, 6), dim=1))
    with torch.no_grad():
        for parameter in model.parameters():
            if parameter.ndim == 2:
                parameter.normal_(std=parameter.shape[1] ** -0.5)
        model.visual.scale_count.weight.mul_(model.visual.count_divisor)
    return model.eval()


def text(count: int, seed: int = 0, loss: bool = True) -> TextPart:
    return TextPart(np.random.default_rng(seed).integers(0, TEXTS, count), loss)


def image(schedule: ScaleSchedule = SMALL, seed: int = 0, loss: bool = True) -> ImagePart:
    inputs, targets = np.random.default_rng(seed).integers(0, CODES, (2, schedule.tokens))
    return ImagePart(schedule, inputs, targets, loss)


def score_through_cache(model, contexts, schedule, codes_BN):
    """Return the log-probabilities [B, N] that generation gives these codes after each context, unguided."""
    requests = [
        Request(
            seed=0,
            context=context,
            schedule=schedule,
            prefix=codes.tolist(),
            scored_scales=len(schedule.grids),
        )
        for context, codes in zip(contexts, codes_BN, strict=True)
    ]
    written = generate(model, requests, SamplingOptions(guidance=1))
    return torch.from_numpy(np.stack([part.log_probabilities for (part,) in written]))


def score(logits_NV, codes_N):
    """Return the log-probability of each code under its logits."""
    return logits_NV.log_softmax(-1).gather(-1, torch.as_tensor(codes_N)[:, None])[:, 0]


def parts() -> st.SearchStrategy[Part]:
    seeds, losses = st.integers(0, 99), st.booleans()
    schedules = st.sampled_from([SMALL, WIDE, SINGLE])
    return st.one_of(
        st.builds(text, st.integers(0, 5), seeds, losses), st.builds(image, schedules, seeds, losses)
    )


def documents() -> st.SearchStrategy[list[list[Part]]]:
    """One or more documents, at least one of them not empty."""
    some = st.lists(st.lists(parts(), min_size=1, max_size=4), min_size=1, max_size=4)
    return some.filter(lambda found: any(not isinstance(p, TextPart) or len(p.ids) for d in found for p in d))
