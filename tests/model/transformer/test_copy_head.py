"""The extra input `copy`: its formula, its agreement between training and generation, and what it learns."""

import numpy as np
import pytest
import torch
from documents import CODES, SINGLE, SMALL, TEXTS, WIDE, image, make_model, text
from torch.nn.functional import cross_entropy

from nextscale.model.transformer.generate import generate
from nextscale.model.transformer.layout import ImagePart, pack
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sampling import SamplingOptions
from nextscale.model.transformer.scoring import code_log_probabilities
from nextscale.model.transformer.writer import Request

UNGUIDED = SamplingOptions(guidance=1)
EDIT = [image(WIDE, 1, loss=False), text(3, loss=False)]
VARIANTS = [
    {"extra_inputs": ("copy",)},
    {"extra_inputs": ("source", "copy"), "input_features": "accumulated", "passes": 4, "begin_id": 5},
    {"extra_inputs": ("neighbours", "copy"), "context_mode": "final", "residual_convolutions": 2},
]


@torch.no_grad()
def score(model, context, part):
    return code_log_probabilities(model, [context], part.targets[None], part.schedule, UNGUIDED)[0]


def test_the_head_subtracts_the_weighted_squared_distance_from_the_source():
    model = make_model(extra_inputs=("copy",))
    source, target, controls = image(SINGLE, 1, loss=False), image(SINGLE, 2), model.visual.copy_head.controls
    with torch.no_grad():
        hidden_E = model.hidden(batch := pack([[source, target]], model.config))[batch.scale_T > 0][0]
        controls.weight.zero_()
        without_V = score(model, [source], target)[0]
        controls.weight[-1] = np.arcsinh(3) * len(hidden_E) ** 0.5 * hidden_E / hidden_E.square().sum()
        rows_VC = model.visual.codebook.weight
        expected_V = without_V - 3 * (rows_VC - rows_VC[source.inputs[0]]).square().sum(1)
    torch.testing.assert_close(score(model, [source], target)[0], expected_V.log_softmax(0))


@pytest.mark.parametrize("options", VARIANTS, ids=str)
def test_generation_and_scoring_agree_in_a_batch_with_and_without_sources(options):
    model, sampling = make_model(**options), SamplingOptions(guidance=2, image_guidance=1.5)
    contexts = [EDIT, [text(2, loss=False)], [image(SMALL, 3, loss=False)]]
    requests = [Request(seed=0, context=one, schedule=SMALL, scored_scales=3) for one in contexts]
    parts = [written[0] for written in generate(model, requests, sampling)]
    codes_BN = np.stack([part.targets for part in parts])
    scored_BPV = code_log_probabilities(model, contexts, codes_BN, SMALL, sampling).detach()
    expected_BP = scored_BPV.gather(2, torch.from_numpy(codes_BN)[..., None])[..., 0]
    np.testing.assert_allclose([part.log_probabilities for part in parts], expected_BP, atol=2e-4)


@pytest.mark.parametrize("options", VARIANTS, ids=str)
def test_the_loss_is_that_of_the_scored_distribution(options):
    model, codes = make_model(**options, separate_heads=True), image(SMALL, 2).inputs
    target = ImagePart(SMALL, codes, codes)
    batch = pack([[text(4), image(WIDE, 5)], [*EDIT, target]], model.config)
    losses_P = model(batch).losses_P[batch.supervised.codes_C][-SMALL.tokens :]
    expected_P = cross_entropy(score(model, EDIT, target), torch.from_numpy(codes), reduction="none")
    torch.testing.assert_close(losses_P, expected_P)


def test_a_shared_softmax_adds_the_terms_to_the_codes_only():
    model = make_model(extra_inputs=("copy",))
    batch = pack([[*EDIT, image(SMALL, 2), text(2)]], model.config)
    places_P = batch.supervised.places_P
    hidden_PE = model.hidden(batch)[places_P]
    terms_PX, columns_VX = model.copy_terms(hidden_PE, batch, places_P)
    logits_PV = model.logits(hidden_PE)
    logits_PV[:, TEXTS : TEXTS + CODES] += terms_PX @ columns_VX.T
    expected_P = cross_entropy(logits_PV, batch.targets_T[places_P], reduction="none")
    torch.testing.assert_close(model(batch).losses_P, expected_P.detach())


def test_only_an_image_with_a_source_is_affected():
    model, target = make_model(extra_inputs=("copy",)), image(SMALL, 2)
    before = [score(model, context, target) for context in (EDIT[1:], EDIT)]
    torch.nn.init.zeros_(model.visual.copy_head.controls.weight)
    assert torch.equal(score(model, EDIT[1:], target), before[0])
    assert not torch.allclose(score(model, EDIT, target), before[1], atol=1e-2)


def test_a_new_head_changes_nothing_and_is_saved(tmp_path):
    model, target = make_model(extra_inputs=("source",)), image(SMALL, 2)
    model.with_extra_inputs(["copy"], seed=0).save_pretrained(tmp_path)
    loaded = NextScaleTransformer.from_pretrained(tmp_path)
    assert loaded.visual.copy_head is not None
    torch.testing.assert_close(score(loaded, EDIT, target), score(model, EDIT, target))


def test_every_weight_gets_a_gradient_from_a_pack_without_images():
    """Processes that train together must all reduce the same gradients."""
    model = make_model(extra_inputs=("copy",), separate_heads=True)
    model(pack([[text(4)]], model.config)).loss_sum.backward()
    assert [name for name, weight in model.named_parameters() if weight.grad is None] == []


@pytest.mark.parametrize(("inputs", "learns"), [(("source", "copy"), True), (("source",), False)])
def test_a_few_steps_teach_the_model_to_copy(inputs, learns):
    def copy_of(code, loss):
        return ImagePart(SINGLE, np.array([code]), np.array([code]), loss)

    def compute_loss(codes):
        batch = pack([[copy_of(code, False), copy_of(code, True)] for code in codes], model.config)
        return model(batch), batch.supervised.codes_C

    model = make_model(separate_heads=True).with_extra_inputs(inputs, seed=0)
    model.visual.codebook.requires_grad_(False)
    optimizer = torch.optim.Adam(model.visual.extra.parameters(), lr=0.1)
    for _ in range(8):
        optimizer.zero_grad()
        compute_loss(range(CODES))[0].loss_sum.backward()
        optimizer.step()
    report, codes_C = compute_loss(range(CODES))
    assert (report.losses_P[codes_C].median() < 0.5) == learns
