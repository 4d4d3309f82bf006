"""An adapter changes the first scales of a picture, and nothing else."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from documents import SMALL, TEXTS, WIDE, image, make_model, text

from nextscale.model.transformer.generation.generate import Request, generate
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.adapter import adapted, adapter_parameters
from nextscale.model.transformer.sequence.layout import ImagePart, Part, pack

SAMPLING = SamplingOptions(guidance=2.0, image_guidance=1.5)
GREEDY = replace(SAMPLING, top_k=1)
EDIT = (image(SMALL, 3, loss=False), text(4, 1, loss=False))
STORY = Request(seed=1, context=EDIT, schedule=WIDE, images=2, text_first=True, until_end=True, max_text=9)
SCALES = 2


def trained(**changes: bool) -> tuple[NextScaleTransformer, NextScaleTransformer]:
    """A model, and the same with an adapter that has learnt something."""
    base = make_model(**changes)
    model = base.with_adapter(SCALES, rank=3, seed=0).eval()
    with torch.no_grad():
        for name, parameter in adapter_parameters(model).items():
            parameter.normal_(std=0.3 if name.endswith("up_OR") else 0.2)
    return base, model


@pytest.mark.parametrize("context", [EDIT[1:], EDIT])
def test_guidance_away_from_the_prompt_itself_is_no_guidance(context) -> None:
    """A negative prompt is read with and without the adapter, and with the images if they have a row."""
    _, model = trained()
    request = Request(seed=1, context=context, schedule=WIDE, scored_scales=len(WIDE.grids))

    def scores(guidance, negative):
        sampling = SamplingOptions(guidance=guidance, image_guidance=1.0)
        ((written,),) = generate(model, [replace(request, negative=negative)], sampling)
        return written.log_probabilities

    assert np.allclose(scores(3.0, context), scores(1.0, ()), atol=1e-3)
    assert not np.allclose(scores(3.0, ()), scores(1.0, ()), atol=1e-3)


@pytest.mark.integration
@pytest.mark.parametrize("read_again", [False, True])
def test_a_new_adapter_changes_no_document(read_again: bool) -> None:
    base = make_model(read_again=read_again)
    with torch.no_grad():
        base.visual_head.weight[-2] *= 3  # `<boi>` comes sooner
    requests = [STORY, Request(seed=2, context=EDIT, schedule=WIDE), Request(seed=3, schedule=SMALL)]
    expected, found = (
        generate(model, requests, SAMPLING, TextSampling())
        for model in (base, base.with_adapter(SCALES, 3, seed=0))
    )
    assert sum(isinstance(part, ImagePart) for part in expected[0]) == 2
    for before, after in zip(expected, found, strict=True):
        assert [str(part) for part in before] == [str(part) for part in after]


@torch.no_grad()
def test_fine_scales_are_drawn_by_the_other_weights_alone() -> None:
    """Greedy codes: each is the likeliest after the coarser ones, to the model without the adapter."""
    base, model = trained()
    ((drawn,),) = generate(model, [Request(seed=4, context=EDIT, schedule=WIDE)], GREEDY)
    assert isinstance(drawn, ImagePart)
    likeliest_N = code_log_probabilities(base, [[*EDIT]], drawn.targets[None], WIDE, SAMPLING)[0].argmax(-1)
    count = sum(WIDE.lengths[:SCALES])
    assert likeliest_N[count:].tolist() == drawn.targets[count:].tolist()
    assert likeliest_N[:count].tolist() != drawn.targets[:count].tolist()


def test_after_the_same_prefix_fine_scales_keep_their_probabilities_exactly() -> None:
    count = sum(WIDE.lengths[:SCALES])
    request = Request(seed=4, context=EDIT, schedule=WIDE, prefix=range(count), scored_scales=len(WIDE.grids))
    (base, model), shared = trained(), make_model()
    shared.model.layers[0].mlp.up_proj.weight.data[0] *= 1.1  # as with a mask on the loss
    before, after, masked = (generate(one, [request], SAMPLING)[0][0] for one in (base, model, shared))
    assert after.targets[:count].tolist() == list(range(count))
    assert (after.log_probabilities[count:] == before.log_probabilities[count:]).all()
    assert (after.log_probabilities[:count] != before.log_probabilities[:count]).all()
    assert (masked.log_probabilities[count:] != before.log_probabilities[count:]).any()


@torch.no_grad()
def test_the_first_scales_are_scored_with_the_adapter_on() -> None:
    """Greedy codes are the likeliest ones."""
    _, model = trained()
    ((drawn,),) = generate(model, [Request(seed=4, context=EDIT, schedule=WIDE)], GREEDY)
    assert isinstance(drawn, ImagePart)
    context: list[Part] = [*EDIT]
    with adapted(model):
        on_BPV = code_log_probabilities(model, [context], drawn.targets[None], WIDE, SAMPLING, SCALES)
    off_BPV = code_log_probabilities(model, [context], drawn.targets[None], WIDE, SAMPLING, SCALES)
    count = sum(WIDE.lengths[:SCALES])
    assert on_BPV[0].argmax(-1).tolist() == drawn.targets[:count].tolist()
    assert off_BPV[0].argmax(-1).tolist() != drawn.targets[:count].tolist()


@torch.no_grad()
def test_the_loss_is_computed_as_in_generation() -> None:
    """Over the codes of a story's two images: the first scales with the adapter, the others without it."""
    base, model = trained()
    model.visual_head.weight[-2] *= 3  # `<boi>` comes sooner
    requests = [replace(STORY, seed=seed, scored_scales=len(WIDE.grids)) for seed in range(4)]
    stories = generate(model, requests, SamplingOptions(guidance=1.0))
    story = next(one for one in stories if sum(isinstance(part, ImagePart) for part in one) == 2)
    drawn = [p for part in story if isinstance(part, ImagePart) for p in part.log_probabilities.tolist()]
    batch = pack([[*EDIT, *story]], model.config)
    is_code_P = batch.scale_T[batch.targets_T >= 0] > 0
    codes_P1 = batch.targets_T[batch.scale_T > 0, None] - TEXTS

    def scored(one: NextScaleTransformer) -> list[float]:
        """From what the loss gives to the head: generation chooses among the codes alone."""
        seen = []
        with one.lm_head.register_forward_pre_hook(lambda _, inputs: seen.append(inputs[0])):
            one(batch)
        return one.code_logits(seen[0][is_code_P]).log_softmax(1).gather(1, codes_P1)[:, 0].tolist()

    assert scored(model) == pytest.approx(drawn, abs=1e-4) != scored(base)


def test_gradient_checkpointing_repeats_each_pass_with_its_own_adapter() -> None:
    _, model = trained()
    model.requires_grad_(True).add_lora(2, 2.0, ["attention"], seed=0)
    batch, gradients = pack([[text(5), image(WIDE)]], model.config), []
    for enabled in (False, True):
        model.model.set_checkpointing(enabled)
        gradients.append(torch.autograd.grad(model(batch).loss_sum, list(model.parameters())))
    torch.testing.assert_close(*gradients)


def test_only_the_adapter_learns_and_it_is_saved_with_the_model(tmp_path: Path) -> None:
    _, model = trained()
    learning = {name for name, parameter in model.named_parameters() if parameter.requires_grad}
    assert learning == adapter_parameters(model).keys()
    assert all("_proj." in name for name in learning)
    model.save_pretrained(tmp_path)
    again = NextScaleTransformer.from_pretrained(tmp_path)
    batch = pack([[text(5), image(WIDE)]], model.config)
    with torch.no_grad(), adapted(model), adapted(again):
        assert again.hidden(batch).equal(model.hidden(batch))


def test_an_adapter_needs_scales_and_a_rank_and_has_no_second_one() -> None:
    with pytest.raises(ValueError, match="must be set together"):
        make_model(prefix_scales=2)
    with pytest.raises(ValueError, match="already"):
        trained()[1].with_adapter(SCALES, 3, seed=0)
