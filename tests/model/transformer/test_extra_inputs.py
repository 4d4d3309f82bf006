"""Inputs beyond the paper's, separate heads, and a model that goes on with the pixel half of its codes."""

from dataclasses import replace

import pytest
import torch
from documents import CODES, CONFIG, SMALL, TEXTS, WIDE, image, make_model, text
from torch.nn.functional import cross_entropy

from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import IGNORED, TextPart, pack

ALL = ("position", "neighbours", "source", "prompt")
EDIT = [image(WIDE, 1, loss=False), text(3, loss=False), image(SMALL, 2)]
DOCUMENTS = [EDIT, [text(4), image(WIDE, 3), text(2), image(WIDE, 4)], [image(SMALL, 5, loss=False), text(5)]]


@torch.no_grad()
def last_block(model, parts):
    """The inputs [9, E] of the finest scale of a document's last image, which is SMALL."""
    return model.embed(pack([parts], model.config))[-10:-1]


@pytest.mark.parametrize("names", [(), ("position", "neighbours"), ("source",)], ids=str)
def test_only_source_shows_a_cell_the_image_before(names):
    model = make_model(extra_inputs=names)
    other = [image(WIDE, 9, loss=False), *EDIT[1:]]
    assert torch.equal(last_block(model, EDIT), last_block(model, other)) == ("source" not in names)


def test_the_source_is_the_latest_image_of_the_same_document():
    model = make_model(extra_inputs=ALL)
    torch.testing.assert_close(
        last_block(model, [image(SMALL, 7, loss=False), *EDIT]), last_block(model, EDIT)
    )
    packed = model.embed(pack([EDIT, EDIT[1:]], model.config))[-10:-1]
    torch.testing.assert_close(packed, last_block(model, EDIT[1:]))


@pytest.mark.parametrize("names", [(), ("neighbours", "source"), ("position",)], ids=str)
def test_only_position_tells_the_cells_of_a_flat_image_apart(names):
    flat = image(SMALL)
    flat.inputs[:] = 3
    inputs = last_block(make_model(extra_inputs=names), [flat])
    assert torch.allclose(inputs, inputs[:1], atol=1e-5) == ("position" not in names)


@pytest.mark.parametrize("names", [ALL[:3], ("prompt",)], ids=str)
def test_only_prompt_shows_a_cell_the_text_before(names):
    model = make_model(extra_inputs=names)
    first, second = (last_block(model, [TextPart(ids), image(SMALL)]) for ids in ([1, 2], [1, 3]))
    assert torch.equal(first, second) == ("prompt" not in names)


def test_the_prompt_has_no_later_text_and_none_of_another_document():
    model, own = make_model(extra_inputs=("prompt",)), [text(3), image(SMALL)]
    packed = model.embed(pack([*DOCUMENTS, [*own, text(2)]], model.config))[-12:-3]
    torch.testing.assert_close(packed, last_block(model, own))


def test_no_input_gives_away_the_codes_that_it_predicts():
    model, changed = make_model(extra_inputs=ALL, input_features="accumulated"), image(SMALL, 2)
    changed.inputs[-9:] = (changed.inputs[-9:] + 1) % CODES
    assert torch.equal(last_block(model, EDIT), last_block(model, [*EDIT[:2], changed]))
    changed.inputs[-10] = (changed.inputs[-10] + 1) % CODES
    assert not torch.equal(last_block(model, EDIT), last_block(model, [*EDIT[:2], changed]))


def test_a_model_that_gets_extra_inputs_computes_the_same_and_can_learn_them(tmp_path):
    model = make_model(extra_inputs=("neighbours",))
    more = model.with_extra_inputs(["prompt", "source", "position"], seed=0)
    assert more.config.extra_inputs == ALL
    report = more(pack(DOCUMENTS, more.config))
    torch.testing.assert_close(report.losses_P, model(pack(DOCUMENTS, model.config)).losses_P)
    report.loss_sum.backward()
    assert all(network[-1].weight.grad.any() for network in more.visual.extra.values())
    more.save_pretrained(tmp_path)
    assert NextScaleTransformer.from_pretrained(tmp_path).config == more.config


def test_a_model_that_gets_more_kv_heads_computes_the_same():
    model = make_model()
    more = model.with_kv_heads(6)
    assert more.model.layers[0].self_attn.v_proj.out_features == CONFIG.hidden
    torch.testing.assert_close(*(one(pack(DOCUMENTS, one.config)).losses_P for one in (model, more)))
    for unfit in (3, 4):
        with pytest.raises(ValueError, match=r"(?i)kv.heads"):
            model.with_kv_heads(unfit)


def test_every_weight_has_a_gradient_in_a_pack_without_images():
    """Workers that train together must reduce the same gradients."""
    model = make_model(extra_inputs=ALL, separate_heads=True)
    model(pack([[text(5)]], model.config)).loss_sum.backward()
    assert all(parameter.grad is not None for parameter in model.parameters())


def test_an_unknown_extra_input_is_refused():
    with pytest.raises(ValueError, match="not 'colour'"):
        replace(CONFIG, extra_inputs=("colour",))


def test_separate_heads_have_the_two_softmaxes_of_generation():
    model, shared = make_model(separate_heads=True), make_model()
    batch = pack(DOCUMENTS, model.config, alpha=0.5)
    supervised = batch.targets_T != IGNORED
    logits, is_code = model.logits(model.hidden(batch))[supervised], batch.scale_T[supervised] > 0
    ids, boi = torch.arange(logits.shape[1]), model.config.boi
    allowed = torch.where(is_code[:, None], (ids >= TEXTS) & (ids < boi), (ids < TEXTS) | (ids == boi))
    logits = logits.masked_fill(~allowed, -torch.inf)
    assert (batch.targets_T == boi).any()
    expected = cross_entropy(logits, batch.targets_T[supervised], reduction="none")
    report = model(batch)
    torch.testing.assert_close(report.losses_P, expected)
    torch.testing.assert_close(report.loss_sum, (expected * batch.weights_T[supervised]).sum())
    assert (shared(batch).losses_P > report.losses_P).all()
    heads = model.lm_head.weight, model.visual_head.weight
    wanted = torch.autograd.grad((expected * batch.weights_T[supervised]).sum(), heads)
    torch.testing.assert_close(torch.autograd.grad(report.loss_sum, heads), wanted)


def test_with_pixel_codes_a_model_computes_what_it_would_with_semantic_codes_of_zero():
    model = make_model(input_features="accumulated")
    pixel = model.with_pixel_codes(model.visual.codebook.weight.detach()[:, -2:])
    batch = pack(DOCUMENTS, model.config)
    assert not torch.allclose(pixel(batch).losses_P, model(batch).losses_P)
    with torch.no_grad():
        model.visual.codebook.weight[:, :-2] = 0
    torch.testing.assert_close(pixel(batch).losses_P, model(batch).losses_P)


@pytest.mark.parametrize("passes", [1, 4])
def test_a_model_that_gains_semantic_codes_computes_the_same_and_can_learn_to_read_them(passes):
    model = make_model(input_features="accumulated", extra_inputs=ALL, passes=passes)
    pixel_VC = model.visual.codebook.weight.detach()
    semantic_VC = torch.randn(len(pixel_VC), 3, generator=torch.Generator().manual_seed(0))
    dual = model.with_semantic_codes(torch.cat([semantic_VC, pixel_VC], dim=1))
    batch = pack(DOCUMENTS, model.config)
    torch.testing.assert_close(dual(batch).losses_P, model(batch).losses_P)
    (gradient_EC,) = torch.autograd.grad(dual(batch).loss_sum, dual.visual.widen.weight)
    assert gradient_EC[:, :3].abs().sum() > 0
