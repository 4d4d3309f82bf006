"""Generation on a GPU gives the samples of a CPU, and its launches do not grow with the batch."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import SMALL, WIDE, image, make_model, text
from tests.model.pretend_gpu import pretend_gpu

from nextscale.model.scales import square
from nextscale.model.transformer.generation.generate import generate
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
        watched = generate(model, REQUESTS[:2], sampling, watch=lambda _: None)  # with the codes on the CPU
        (other,) = generate(model, [replace(REQUESTS[0], seed=9)], sampling)
    assert list(map(describe, found)) == list(map(describe, expected))
    assert list(map(describe, watched)) == list(map(describe, expected[:2]))
    for (new,), (old,) in zip(found[:2], expected[:2], strict=True):
        np.testing.assert_allclose(new.log_probabilities, old.log_probabilities, atol=1e-4)
    assert found[2][0].log_probabilities is None
    assert describe(other) != describe(expected[0])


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
        few, many = count_work(model, gpu, 2), count_work(model, gpu, 7)
        constrained = count_work(model, gpu, 7, prefix=[1])
    assert few == many
    assert many[1] == 2  # for the codes, and for their log-probabilities
    assert constrained[0] > many[0]
    assert constrained[1] > 7


def test_an_image_keeps_its_codes_on_the_gpu_but_a_changed_copy_does_not():
    with pretend_gpu():
        ((part,),) = generate(make_model().to("cuda"), REQUESTS[2:3], SamplingOptions(skipped_scales=1))
        assert part.codes_N.is_cuda
        assert part.codes_N.tolist() == part.targets.tolist()
    assert (part.scales, part.targets[WIDE.starts[3] :].any()) == (3, False)
    assert replace(part, targets=part.targets * 0).codes_N is None


def test_logits_that_are_not_finite_are_reported_with_their_scale():
    model = make_model()
    model.visual.scale.weight.data[2] = torch.inf
    with pretend_gpu(), pytest.raises(FloatingPointError, match="not finite at scale 3"):
        generate(model.to("cuda"), REQUESTS[:1])
