"""Generation on a GPU gives the samples of a CPU, and its launches do not grow with the batch."""

from __future__ import annotations

import copy
from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import SMALL, WIDE, image, make_model, score_through_cache, text
from tests.model.pretend_gpu import pretend_gpu

from nextscale.model.scales import square
from nextscale.model.transformer.generation import replay
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.replay import release_generation
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.network.adapter import adapter_parameters
from nextscale.model.transformer.sequence.layout import ImagePart

EXTRAS = {"extra_inputs": ("position", "neighbours", "source", "prompt"), "input_features": "accumulated"}
FOUR = square([1, 2, 3, 4], cell=4)
EDIT = (image(SMALL, 3, loss=False), text(4, 1, loss=False))
REQUESTS = [
    Request(seed=0, context=(text(5, loss=False),), schedule=FOUR, scored_scales=4),
    Request(seed=1, context=EDIT, schedule=FOUR, scored_scales=2),
    Request(seed=2, context=(text(19, loss=False),), schedule=WIDE),
    Request(seed=3, context=EDIT, schedule=SMALL, images=2, until_end=True, max_text=2),
]


def make_adapted(scales=3, **changes):
    model = make_model(**EXTRAS, passes=4, **changes).with_adapter(scales, 2, seed=0)
    with torch.no_grad():
        for weight in adapter_parameters(model).values():
            weight.normal_(std=0.1)
    return model


def describe(parts):
    return [part.targets.tolist() if isinstance(part, ImagePart) else list(part.ids) for part in parts]


@pytest.mark.parametrize(
    ("changes", "sampling"),
    [
        ({"qk_norm": True, "begin_id": 5}, SamplingOptions(guidance=3.0, image_guidance=1.5)),
        ({}, SamplingOptions(guidance=2.0, unguided_scales=2)),
    ],
    ids=["three branches", "a branch ends early"],
)
def test_a_batch_on_a_gpu_gives_each_seed_the_sample_that_it_has_alone_on_a_cpu(changes, sampling):
    model = make_adapted(**changes)
    expected = [generate(model, [request], sampling)[0] for request in REQUESTS]
    with pretend_gpu():
        found = generate(model.to("cuda"), REQUESTS, sampling)
        watched = generate(model, REQUESTS[:2], sampling, watch=lambda _: None)
        (other,) = generate(model, [replace(REQUESTS[0], seed=9)], sampling)
    assert list(map(describe, found)) == list(map(describe, expected))
    assert list(map(describe, watched)) == list(map(describe, expected[:2]))
    for (new,), (old,) in zip(found[:2], expected[:2], strict=True):
        np.testing.assert_allclose(new.log_probabilities, old.log_probabilities, atol=1e-4)
    assert found[2][0].log_probabilities is None
    assert describe(other) != describe(expected[0])


def vary(seed):
    """Return requests of every kind, whose seeds, prompts, input images and lengths depend on `seed`."""
    edit = (image(SMALL, seed, loss=False), text(2 + seed, seed, loss=False))
    prompt = (text(9 - seed, seed, loss=False),)
    return [
        Request(seed=seed, context=prompt, schedule=FOUR, scored_scales=4),
        Request(seed=seed + 10, context=edit, schedule=FOUR, scored_scales=2),
        Request(seed=seed + 20, context=prompt, images=0, text_first=True, max_text=11),
    ]


@pytest.mark.parametrize("is_plain", [True, False], ids=["paper", "passes and an adapter"])
def test_replayed_graphs_follow_new_prompts_seeds_and_weights(is_plain):
    on_cpu = make_model(layers=1) if is_plain else make_adapted(layers=1)
    sampling, model, replays = SamplingOptions(guidance=3.0, image_guidance=1.5), copy.deepcopy(on_cpu), []
    with pretend_gpu() as gpu:
        model.to("cuda")
        for seed in range(4):
            if seed == 2:  # As an optimizer does.
                for one in (on_cpu, model):
                    one.visual_head.weight.data.neg_()
            if seed == 3:  # The graphs refer to the old tensor.
                for one in (on_cpu, model):
                    one.model.norm.weight.data = one.model.norm.weight.data.flip(0) * 2
            gpu.operators.clear()
            found = generate(model, vary(seed), sampling)
            replays.append(gpu.operators["graph"])
            assert list(map(describe, found)) == list(map(describe, generate(on_cpu, vary(seed), sampling)))
    assert min(replays[1:3]) >= 2 * len(FOUR.grids) + 1


def test_the_flash_kernel_reads_rows_of_any_length_in_place():
    model, contexts = make_model(), [(text(5, loss=False),), (text(19, loss=False),), EDIT]
    codes = [image(FOUR, seed).targets for seed in range(3)]
    expected = score_through_cache(model, contexts, FOUR, codes)
    with pretend_gpu() as gpu:
        found = score_through_cache(model.to("cuda", torch.float16), contexts, FOUR, codes)
    assert gpu.operators["_flash_attention_forward.default"] == 2 * len(FOUR.grids) * model.config.layers
    torch.testing.assert_close(found, expected, atol=0.02, rtol=0)
    assert not torch.allclose(found, expected.roll(1, 0), atol=0.5)


def count_work(model, gpu, images, **more):
    contexts = [(text(3 + number, number, loss=False),) for number in range(images)]
    gpu.operators.clear()
    gpu.waits.clear()
    generate(
        model, [Request(seed=0, context=one, schedule=FOUR, scored_scales=3, **more) for one in contexts]
    )
    return gpu.operators.total(), gpu.waits.total()


def test_the_launches_do_not_grow_with_the_batch_and_the_cpu_waits_only_at_the_end():
    with pretend_gpu() as gpu:
        model = make_adapted(layers=1).to("cuda")
        first, _, few = (count_work(model, gpu, 2) for _ in range(3))
        *_, many = (count_work(model, gpu, 7) for _ in range(3))
        constrained = count_work(model, gpu, 7, prefix=[1])
    assert few == many
    assert few[0] < first[0] / 10
    assert many[1] == 3  # for the check of the logits, the log-probabilities and the codes
    assert constrained[1] > many[1]


def test_text_is_looked_at_every_few_tokens_and_reported_token_by_token():
    model, told = make_model(layers=1), []
    requests = [
        Request(seed=seed, context=EDIT, schedule=SMALL, text_first=True, max_text=most)
        for seed, most in enumerate([7] + [25] * 12)
    ]
    expected = generate(model, requests, progress=lambda *at: told.append(at))
    lengths = [sum(len(part.ids) for part in parts[:-1]) for parts in expected]
    assert any(1 < length < 25 and length % 8 != 1 for length in lengths[1:]), "a text must end between looks"
    told_on_cpu, told = told, []
    with pretend_gpu() as gpu:
        found = generate(model.to("cuda"), requests, progress=lambda *at: told.append(at))
        gpu.waits.clear()
        generate(model, [requests[lengths.index(25)]])
    assert list(map(describe, found)) == list(map(describe, expected))
    assert told == told_on_cpu
    assert gpu.waits.total() == 1 + 24 // 8 + 2  # The first token, the other tokens, and the image.


def test_a_small_cache_is_kept_between_calls_and_a_large_one_is_freed():
    for memory, is_kept in ((2**30, True), (2**20, False)):
        with pretend_gpu(memory=memory) as gpu:
            model = make_model().to("cuda")
            weights = gpu.allocated
            generate(model, REQUESTS[2:3])
            assert (gpu.allocated > weights) == is_kept
            release_generation(model)
            assert gpu.allocated == weights


def test_a_step_that_cannot_be_captured_runs_plainly_with_one_warning():
    model = make_model(layers=1)
    expected = describe(generate(model, REQUESTS[:1])[0])
    model.model.norm.register_forward_hook(
        lambda _norm, _inputs, result: result * float(result.sum() * 0 + 1)
    )
    with pretend_gpu(), pytest.warns(UserWarning, match="without CUDA graphs") as warned:
        found = [describe(generate(model.to("cuda"), REQUESTS[:1])[0]) for _ in range(3)]
    assert found == [expected] * 3
    assert len(warned) == 1


def test_layers_are_compiled_only_after_long_use(monkeypatch):
    with pretend_gpu():
        model = make_model(layers=1).to("cuda")
        generate(model, REQUESTS[:1])
        assert not model.model.pieces
        monkeypatch.setattr(replay, "COMPILE_AFTER_SECONDS", 0)
        generate(model, REQUESTS[:1])
        assert model.model.pieces


def test_logits_that_are_not_finite_are_reported_with_their_scale():
    model = make_model()
    model.visual.scale.weight.data[2] = torch.inf
    with pretend_gpu(), pytest.raises(FloatingPointError, match="not finite at scale 3"):
        generate(model.to("cuda"), REQUESTS[:1])
