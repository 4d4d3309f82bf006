"""Scores are the log-probabilities of the distribution that codes were really drawn from."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import pytest
import torch
from documents import CODES, SMALL, WIDE, image, make_model, text
from torch import Tensor

from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.generation import steps
from nextscale.model.transformer.generation.generate import Request, generate
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, pack

CONTEXTS: list[list[Part]] = [
    [text(5, loss=False)],
    [image(SMALL, 3, loss=False), text(4, 1, loss=False)],
    [text(2, 2, loss=False)],
]
SAMPLING = SamplingOptions(
    guidance=3.0, final_guidance=1.5, image_guidance=1.2, temperature=0.9, final_temperature=0.5
)


def drawn(
    model: NextScaleTransformer, schedule: ScaleSchedule, monkeypatch: pytest.MonkeyPatch
) -> tuple[np.ndarray, Tensor]:
    """Codes [B, N] as `generate` draws them, and the log-probabilities [B, N, V] that it drew them with."""
    seen = []
    pick = steps.pick

    def watch(logits_BLV: Tensor, uniforms_BL: Tensor, temperature: float, *others: Any) -> Tensor:
        seen.append((logits_BLV / temperature).log_softmax(-1))
        return pick(logits_BLV, uniforms_BL, temperature, *others)

    monkeypatch.setattr(steps, "pick", watch)
    requests = [Request(seed=n, context=context, schedule=schedule) for n, context in enumerate(CONTEXTS)]
    written = [part for request in requests for part in generate(model, [request], SAMPLING)[0]]
    codes = [part.targets for part in written if isinstance(part, ImagePart)]
    return np.stack(codes), torch.cat(seen, dim=1).view(len(CONTEXTS), schedule.tokens, -1)


@pytest.mark.parametrize("scales", [1, 2, None])
@pytest.mark.parametrize(
    "changes", [{}, {"input_features": "accumulated"}, {"context_mode": "final"}, {"begin_id": 5}], ids=str
)
@torch.no_grad()
def test_scores_are_what_codes_were_drawn_with(
    changes: dict[str, Any], scales: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = make_model(**changes)
    codes_BN, expected_BNV = drawn(model, WIDE, monkeypatch)
    found_BPV = code_log_probabilities(model, CONTEXTS, codes_BN, WIDE, SAMPLING, scales)
    assert found_BPV.shape == (3, sum(WIDE.lengths[:scales]), CODES)
    torch.testing.assert_close(found_BPV, expected_BNV[:, : found_BPV.shape[1]], atol=1e-5, rtol=0)


@torch.no_grad()
def test_wrong_guidance_a_shifted_code_or_a_stale_weight_shows(monkeypatch: pytest.MonkeyPatch) -> None:
    model = make_model()
    codes_BN, expected_BNV = drawn(model, WIDE, monkeypatch)
    unguided = replace(SAMPLING, guidance=1.0)
    wrong = [code_log_probabilities(model, CONTEXTS, codes_BN, WIDE, unguided)]
    wrong.append(code_log_probabilities(model, CONTEXTS, np.roll(codes_BN, 1, axis=1), WIDE, SAMPLING))
    model.model.layers[0].mlp.up_proj.weight[0] *= 1.1
    wrong.append(code_log_probabilities(model, CONTEXTS, codes_BN, WIDE, SAMPLING))
    for found_BNV in wrong:
        assert (found_BNV - expected_BNV).abs().max() > 1e-3


def test_codes_that_could_not_be_drawn_have_no_score() -> None:
    with pytest.raises(ValueError, match="top_k 0 and top_p 1"):
        code_log_probabilities(make_model(), CONTEXTS, np.zeros((3, 17)), WIDE, replace(SAMPLING, top_k=3))


@torch.no_grad()
def test_the_first_scales_alone_have_the_hidden_states_of_the_whole_picture() -> None:
    model = make_model(input_features="accumulated")
    whole = image(WIDE)
    states = []
    for part in (whole, replace(whole, scales=3)):
        batch = pack([[text(3), part], [part]], model.config)
        states.append([model.hidden(batch)[(batch.document_T == n) & (batch.scale_T > 0)] for n in (0, 1)])
    count = sum(WIDE.lengths[:3])
    for full_TE, first_TE in zip(*states, strict=True):
        assert len(first_TE) == count
        torch.testing.assert_close(first_TE, full_TE[:count], atol=1e-5, rtol=0)
